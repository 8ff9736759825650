//! Finds the value of `:authority` in a header block of HTTP/2, without the state of its compression (RFC 7541).

use std::ops::Range;

/// The index of the name in the static table.
const AUTHORITY_INDEX: usize = 1;

/// The characters that have a Huffman code of each length. The code is canonical, so this order determines it. Longer
/// codes belong to characters that no address has.
const BY_LENGTH: [(u32, &[u8]); 10] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
];

pub(super) struct Literal {
    /// Its place in the block, including its length.
    pub(super) place: Range<usize>,
    pub(super) text: Vec<u8>,
}

/// Returns `None` if the block refers to an earlier value, has none, or is malformed.
pub(super) fn find_authority(block: &[u8]) -> Option<Literal> {
    let mut rest = block;
    loop {
        // The first bits say what follows: an indexed field, a literal that enters the table, the table's new size, or
        // another literal.
        let (prefix_bits, is_literal) = match rest.first()?.leading_zeros() {
            0 => (7, false),
            1 => (6, true),
            2 => (5, false),
            _ => (4, true),
        };
        let index = take_integer(&mut rest, prefix_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = match index {
            0 => take_string(&mut rest)?
                .decode()
                .is_some_and(|name| name == b":authority"),
            index => index == AUTHORITY_INDEX,
        };
        let start = block.len() - rest.len();
        let value = take_string(&mut rest)?;
        if is_authority {
            let place = start..block.len() - rest.len();
            return Some(Literal {
                place,
                text: value.decode()?,
            });
        }
    }
}

/// Encodes a string without Huffman's code.
pub(super) fn encode(text: &[u8]) -> Vec<u8> {
    let mut encoded = vec![text.len().min(127) as u8];
    if let Some(rest) = text.len().checked_sub(127) {
        // The rest of an integer has the form of protobuf's.
        prost::encoding::encode_varint(rest as u64, &mut encoded);
    }
    encoded.extend(text);
    encoded
}

fn take_integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let full = (1 << prefix_bits) - 1;
    let prefix = usize::from(*rest.split_off_first()?) & full;
    if prefix < full {
        return Some(prefix);
    }
    let more = prost::encoding::decode_varint(rest).ok()?;
    prefix.checked_add(more.try_into().ok()?)
}

struct Encoded<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<Encoded<'a>> {
    let is_huffman = *rest.first()? >= 0x80;
    let length = take_integer(rest, 7)?;
    Some(Encoded {
        is_huffman,
        bytes: rest.split_off(..length)?,
    })
}

impl Encoded<'_> {
    fn decode(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }
        let mut text = Vec::new();
        let mut code = 0;
        let mut length = 0;
        for byte in self.bytes {
            for bit in (0..8).rev() {
                code = code << 1 | usize::from(byte >> bit & 1);
                length += 1;
                if let Some(character) = character_of(code, length) {
                    text.push(character);
                    (code, length) = (0, 0);
                } else if length == 15 {
                    return None;
                }
            }
        }
        // The last byte is filled up with ones.
        (length < 8 && code.count_ones() == length).then_some(text)
    }
}

fn character_of(code: usize, length: u32) -> Option<u8> {
    let mut first_code = 0;
    let mut last_length = 0;
    for (bits, characters) in BY_LENGTH {
        first_code <<= bits - last_length;
        if bits == length {
            return characters.get(code.checked_sub(first_code)?).copied();
        }
        first_code += characters.len();
        last_length = bits;
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failure ends the test")]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_first_request_of_rfc_7541_appendix_c_4_has_its_authority() {
        let block = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let found = find_authority(block).unwrap();
        assert_eq!(
            (found.place, &found.text[..]),
            (4..17, &b"www.example.com"[..])
        );
    }

    proptest! {
        #[test]
        fn a_literal_name_is_found_after_other_fields(text in prop::collection::vec(any::<u8>(), 0..400)) {
            let block = [&b"\x3f\xe1\x1f\x83\x04\x01/\x40"[..], &encode(b":authority"), &encode(&text), b"\x86"].concat();
            let found = find_authority(&block).unwrap();
            prop_assert_eq!(&block[found.place], encode(&text));
            prop_assert_eq!(found.text, text);
        }

        #[test]
        fn any_block_gives_a_place_within_it(rest in prop::collection::vec(any::<u8>(), 0..60), first in any::<u8>()) {
            for block in [0x41, first].map(|first| [&[first], &rest[..]].concat()) {
                prop_assert!(find_authority(&block).is_none_or(|found| found.place.end <= block.len()));
            }
        }
    }
}
