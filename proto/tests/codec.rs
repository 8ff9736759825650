//! Property tests of the memcomparable encoding and of boundary rounding.

use bytes::Bytes;
use proptest::prelude::*;
use yadkv_proto::codec::{
    ceil, decode, encode, encoded_len, is_encoded, is_legal_border, shown_border,
};

/// Generates padding, markers, their neighbours, and one ordinary byte.
fn byte() -> impl Strategy<Value = u8> {
    prop::sample::select(vec![0u8, 0, 0, 1, 0x61, 0xF6, 0xF7, 0xF8, 0xFE, 0xFF, 0xFF])
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(byte(), 0..30)
}

/// Generates arbitrary bytes, or an encoding that may be truncated, changed or extended.
fn boundary() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        key(),
        key().prop_map(|key| encode(&key).to_vec()),
        (key(), any::<prop::sample::Index>(), key()).prop_map(|(key, at, tail)| {
            let mut boundary = encode(&key).to_vec();
            boundary.truncate(at.index(boundary.len() + 1));
            boundary.extend(tail);
            boundary
        }),
        (key(), any::<prop::sample::Index>(), byte()).prop_map(|(key, at, byte)| {
            let mut boundary = encode(&key).to_vec();
            let at = at.index(boundary.len());
            boundary[at] = byte;
            boundary
        }),
    ]
}

/// Returns keys whose encodings are close to `boundary`: each prefix of its data, with the last
/// byte optionally incremented, followed by zeros.
fn near(boundary: &[u8]) -> Vec<Vec<u8>> {
    let data: Vec<u8> = boundary
        .iter()
        .enumerate()
        .filter(|(at, _)| at % 9 != 8)
        .map(|(_, byte)| *byte)
        .collect();
    let mut keys = Vec::new();
    for cut in 0..=data.len() {
        let mut key = data[..cut].to_vec();
        for raised in [false, true] {
            if raised {
                match key.last_mut() {
                    Some(last) if *last < 0xFF => *last += 1,
                    _ => continue,
                }
            }
            for zeros in 0..=17 {
                let mut key = key.clone();
                key.resize(key.len() + zeros, 0);
                keys.push(key);
            }
        }
    }
    keys
}

fn inside(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    key >= start && (end.is_empty() || key < end)
}

proptest! {
    #[test]
    fn encoding_round_trips(key in key()) {
        let encoded = encode(&key);
        prop_assert_eq!(encoded.len(), encoded_len(key.len()));
        prop_assert_eq!(decode(&encoded).unwrap(), key);
    }

    #[test]
    fn encoding_keeps_order_and_is_prefix_free(left in key(), right in key()) {
        let (a, b) = (encode(&left), encode(&right));
        prop_assert_eq!(left.cmp(&right), a.cmp(&b));
        prop_assert_eq!(left == right, a.starts_with(&b));
    }

    /// Every key has exactly one encoding.
    #[test]
    fn decoding_takes_encodings_only(bytes in boundary()) {
        if let Ok(key) = decode(&bytes) {
            prop_assert_eq!(encode(&key), bytes);
        }
    }

    #[test]
    fn a_boundary_is_legal_unless_it_extends_an_encoding(boundary in boundary()) {
        let cut = (0..boundary.len()).any(|length| is_encoded(&boundary[..length]));
        prop_assert_eq!(is_legal_border(&boundary), !cut);
    }

    #[test]
    fn ceil_is_the_least_encoding_not_below(boundary in boundary(), other in key()) {
        prop_assume!(!boundary.is_empty());
        let shown = ceil(&boundary);
        prop_assert!(is_encoded(&shown), "{shown:?}");
        prop_assert!(shown[..] >= boundary[..]);
        let mut found = false;
        for key in near(&boundary).into_iter().chain([other]) {
            let encoded = encode(&key);
            prop_assert!(!(encoded[..] >= boundary[..] && encoded < shown), "{key:?} lies between");
            found |= encoded == shown;
        }
        prop_assert!(found);
    }

    /// A client that uses rounded boundaries selects the same region as a store that uses the real
    /// ones.
    #[test]
    fn ceil_tiles_encoded_keys_identically(
        boundaries in proptest::collection::btree_set(boundary(), 0..6),
        keys in proptest::collection::vec(key(), 1..20),
    ) {
        let mut all = vec![Vec::new()];
        all.extend(boundaries.into_iter().filter(|boundary| !boundary.is_empty()));
        all.push(Vec::new());
        let near: Vec<_> = all.iter().flat_map(|boundary| near(boundary)).step_by(7).collect();
        for pair in all.windows(2) {
            let (start, end) = (ceil(&pair[0]), ceil(&pair[1]));
            for key in keys.iter().chain(&near) {
                let key = encode(key);
                prop_assert_eq!(inside(&key, &pair[0], &pair[1]), inside(&key, &start, &end));
            }
        }
    }
}

#[test]
fn the_bytes_are_those_of_the_specification() {
    let cases: [(&[u8], &[u8]); 4] = [
        (b"", &[0, 0, 0, 0, 0, 0, 0, 0, 0xF7]),
        (b"k5", &[b'k', b'5', 0, 0, 0, 0, 0, 0, 0xF9]),
        (b"1234567", b"1234567\x00\xFE"),
        (
            b"12345678",
            b"12345678\xFF\x00\x00\x00\x00\x00\x00\x00\x00\xF7",
        ),
    ];
    for (key, encoded) in cases {
        assert_eq!(encode(key), encoded);
    }
}

/// API V2 clients must be able to decode their boundaries. All others remain unchanged.
#[test]
fn boundaries_inside_a_keyspace_are_encodings() {
    for (boundary, legal, as_shown) in [
        (&b"r\0\0\0a"[..], false, Some(encode(b"r\0\0\0a"))),
        (b"x\0\0\x01\0", false, Some(encode(b"x\0\0\x01"))),
        (&encode(b"r\0\0\0a"), true, None),
        (&encode(b"r\0\0\x01"), true, None),
        (b"r\0\0\x01a", false, None),
        (&encode(b"r\0\xff\xffa"), true, None),
        (b"r\x01", true, None),
        (b"rabbit", true, None),
        (b"r", true, None),
        (b"", true, None),
    ] {
        assert_eq!(is_legal_border(boundary), legal, "{boundary:?}");
        let boundary = Bytes::copy_from_slice(boundary);
        assert_eq!(shown_border(&boundary), as_shown.unwrap_or(boundary));
    }
}

#[test]
fn boundaries_round_up_to_the_next_encoding() {
    let cases: [(&[u8], &[u8]); 7] = [
        (b"", b""),
        (b"user", b"user\x00\x00\x00\x00\xFB"),
        // The ninth byte is not a marker, so the first group must be full.
        (
            b"username42",
            b"username\xFF\x00\x00\x00\x00\x00\x00\x00\x00\xF7",
        ),
        (
            b"12345678\xFF",
            b"12345678\xFF\x00\x00\x00\x00\x00\x00\x00\x00\xF7",
        ),
        // The marker claims more padding than there are zeros.
        (b"1234567\x00\xF8", b"1234567\x00\xFE"),
        // An extended encoding rounds up to the next marker.
        (
            b"a\x00\x00\x00\x00\x00\x00\x00\xF8v",
            b"a\x00\x00\x00\x00\x00\x00\x00\xF9",
        ),
        (
            &[0xFF; 10],
            b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x00\x00\x00\x00\x00\x00\x00\xF8",
        ),
    ];
    for (boundary, shown) in cases {
        assert_eq!(ceil(boundary), shown, "{boundary:?}");
    }
}
