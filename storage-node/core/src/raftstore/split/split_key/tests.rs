//! Tests split keys against their definition: no encoding is a proper prefix.

use super::*;
use proptest::prelude::*;

fn keys(keys: &[&'static str]) -> Vec<Bytes> {
    keys.iter()
        .map(|key| Bytes::from_static(key.as_bytes()))
        .collect()
}

/// Interesting bytes: padding, the group markers and their neighbours, and an ordinary byte.
fn byte() -> impl Strategy<Value = u8> {
    prop::sample::select(vec![0, 0, 0, 1, b'a', 0xF6, 0xF7, 0xF8, 0xFE, 0xFF, 0xFF])
}

fn bytes(length: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(byte(), length)
}

/// Arbitrary bytes, or a whole or truncated encoding with an optional suffix.
fn key() -> impl Strategy<Value = Bytes> {
    let row = (bytes(0..20), any::<prop::sample::Index>(), bytes(0..20));
    prop_oneof![
        bytes(0..40).prop_map(Bytes::from),
        (bytes(0..20), bytes(0..20)).prop_map(|(key, tail)| row_of(&key, &tail)),
        row.prop_map(|(key, at, tail)| {
            let mut row = codec::encode(&key).to_vec();
            row.truncate(at.index(row.len() + 1));
            row.extend(tail);
            row.into()
        }),
    ]
}

fn row_of(key: &[u8], tail: &[u8]) -> Bytes {
    [&codec::encode(key), tail].concat().into()
}

#[test]
fn only_rows_are_rounded_down() {
    for key in [
        "",
        "a",
        "libfoo-dev",
        "user0000000000000042",
        "r\0\0\0plain",
    ] {
        assert_eq!(at_or_before(key.as_bytes()), key);
    }
    for key in [&b""[..], b"abc", b"12345678", b"1234567890"] {
        let encoding = codec::encode(key);
        assert_eq!(at_or_before(&encoding), encoding, "an encoding is legal");
        assert_eq!(at_or_before(&row_of(key, b"\0")), encoding);
        assert_eq!(at_or_before(&row_of(key, &encoding)), encoding);
    }
}

#[test]
fn split_key_must_be_strictly_inside() {
    let range = KeyRange::new("c", "p");
    assert_eq!(legal_inside(&range, b"d"), Some(Bytes::from_static(b"d")));
    for key in ["", "b", "c", "p", "q"] {
        assert_eq!(legal_inside(&range, key.as_bytes()), None, "{key}");
    }
    let encoding = codec::encode(b"abc");
    let of_rows = KeyRange::new(encoding.clone(), Bytes::new());
    let row = row_of(b"abc", b"row");
    assert_eq!(legal_inside(&of_rows, &row), None);
    assert_eq!(legal_inside(&KeyRange::default(), &row), Some(encoding));
    assert_eq!(legal_inside(&KeyRange::default(), b""), None);
}

/// API V2 clients decode the boundaries inside their keyspace.
#[test]
fn keyspaces_split_only_at_encodings() {
    let everything = KeyRange::default();
    let raw = Bytes::from_static(b"r\0\0\0plain");
    assert_eq!(legal_inside(&everything, &raw), None);
    let rejected = check(&everything, std::slice::from_ref(&raw));
    assert_eq!(rejected, Err(InvalidSplitKey::InKeyspace(raw)));
    let encoding = codec::encode(b"r\0\0\0plain");
    assert_eq!(legal_inside(&everything, &encoding), Some(encoding.clone()));
    assert_eq!(check(&everything, &[encoding]), Ok(()));
}

#[test]
fn invalid_split_keys_are_rejected() {
    let range = KeyRange::new("c", "p");
    assert_eq!(check(&range, &keys(&["d", "e", "libfoo-dev"])), Ok(()));
    assert_eq!(check(&range, &[]), Err(InvalidSplitKey::Count(0)));
    let many = |count: usize| -> Vec<Bytes> {
        let keys = (0..count).map(|number| format!("d{number:05}").into());
        keys.collect()
    };
    assert_eq!(check(&range, &many(CUTS_MAX)), Ok(()));
    let rejected = check(&range, &many(CUTS_MAX + 1));
    assert_eq!(rejected, Err(InvalidSplitKey::Count(CUTS_MAX + 1)));
    for split_keys in [["e", "e"], ["e", "d"]] {
        let rejected = check(&range, &keys(&split_keys));
        assert_eq!(
            rejected,
            Err(InvalidSplitKey::NotAscending(split_keys[1].into()))
        );
    }
    for boundary in ["c", "p"] {
        let rejected = check(&range, &keys(&[boundary]));
        assert_eq!(rejected, Err(InvalidSplitKey::AtBoundary(boundary.into())));
    }
    for outside in ["", "b", "q"] {
        let rejected = check(&range, &keys(&[outside]));
        assert_eq!(rejected, Err(InvalidSplitKey::Outside(outside.into())));
    }
    let endless = KeyRange::new("c", "");
    let rejected = check(&endless, &[Bytes::new()]);
    assert_eq!(
        rejected,
        Err(InvalidSplitKey::Outside(Bytes::new())),
        "no end is hit"
    );
    assert_eq!(check(&endless, &keys(&["z"])), Ok(()));
}

#[test]
fn errors_name_the_key_and_the_remedy() {
    let rejected = check(&KeyRange::default(), &[row_of(b"dog", b"x")]).expect_err("a row");
    assert_eq!(
        rejected.to_string(),
        r#"split key "dog\x00\x00\x00\x00\x00\xfax" separates rows of one encoded key: split at its first 9 bytes"#
    );
    let long = InvalidSplitKey::Outside(vec![b'k'; 9000].into()).to_string();
    assert!(long.contains("kk… (9000 bytes)\""), "{long}");
    assert!(long.len() < 200, "{long}");
}

proptest! {
    #[test]
    fn boundary_is_the_key_or_its_only_encoded_prefix(key in key()) {
        let encodings: Vec<_> = (0..key.len())
            .filter(|length| codec::is_encoded(&key[..*length]))
            .collect();
        prop_assert!(encodings.len() <= 1, "prefix-free");
        let length = encodings.first().copied().unwrap_or(key.len());
        let boundary = at_or_before(&key);
        prop_assert_eq!(&boundary[..], &key[..length]);
        prop_assert!(codec::is_legal_border(&boundary));
    }

    #[test]
    fn rounding_is_monotonic(left in key(), right in key()) {
        let (low, high) = if left <= right { (left, right) } else { (right, left) };
        prop_assert!(at_or_before(&low) <= at_or_before(&high));
    }

    /// All rows of an encoded key are on the same side of any boundary.
    #[test]
    fn rows_are_never_separated(split_at in key(), owner in bytes(0..20), one in bytes(0..12), two in bytes(0..12)) {
        let boundary = at_or_before(&split_at);
        let (one, two) = (row_of(&owner, &one), row_of(&owner, &two));
        prop_assert_eq!(one < boundary, two < boundary);
    }

    #[test]
    fn legal_inside_agrees_with_check(start in key(), end in key(), key in key()) {
        let range = KeyRange::new(start, end);
        let expected = check(&range, &[at_or_before(&key)]).ok().map(|()| at_or_before(&key));
        prop_assert_eq!(legal_inside(&range, &key), expected);
    }
}
