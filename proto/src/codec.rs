//! The memcomparable key encoding, and the rules for region boundaries ("borders" in item names).
//!
//! Transactional keys and API V2 keys are encoded to form routing keys. The encoding splits a key
//! into groups of 8 bytes, each followed by the marker `FF`. The last group has 0 to 7 bytes, is
//! padded with zeros, and has the marker `FF - padding`. So `encode("")` is
//! `00 00 00 00 00 00 00 00 F7`.
//!
//! The encoding preserves order, and no encoding is a proper prefix of another.

use crate::key::KeyRange;
use crate::metapb::Region;
use bytes::{BufMut, Bytes, BytesMut};

const GROUP: usize = 8;
const MARKER_FULL: u8 = 0xFF;

/// An invalid memcomparable encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end inside a group or right after a full one.
    #[error("memcomparable key is truncated")]
    Short,
    /// The marker at this offset, or its padding, is invalid.
    #[error("memcomparable key has a bad marker or padding at byte {0}")]
    Malformed(usize),
    /// Bytes follow the last group.
    #[error("memcomparable key has bytes after its end, from byte {0}")]
    Trailing(usize),
}

/// Returns the encoded length of a key of `length` bytes.
pub const fn encoded_len(length: usize) -> usize {
    (length / GROUP + 1) * (GROUP + 1)
}

/// Encodes a key.
pub fn encode(key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(encoded_len(key.len()));
    let mut groups = key.chunks_exact(GROUP);
    for group in &mut groups {
        out.put_slice(group);
        out.put_u8(MARKER_FULL);
    }
    let rest = groups.remainder();
    let padding = GROUP - rest.len();
    out.put_slice(rest);
    out.put_bytes(0, padding);
    out.put_u8(MARKER_FULL - padding as u8);
    out.freeze()
}

/// Decodes a whole key; every byte must belong to it.
pub fn decode(encoded: &[u8]) -> Result<Bytes, DecodeError> {
    let mut out = BytesMut::with_capacity(encoded.len());
    decode_into(encoded, &mut out)?;
    Ok(out.freeze())
}

/// Appends the decoded key to `out`. An error may leave part of the key there.
pub fn decode_into(encoded: &[u8], out: &mut BytesMut) -> Result<(), DecodeError> {
    let mut position = 0;
    loop {
        let group = encoded
            .get(position..position + GROUP + 1)
            .ok_or(DecodeError::Short)?;
        let data = &group[..GROUP];
        let marker = group[GROUP];
        position += GROUP + 1;
        if marker == MARKER_FULL {
            out.put_slice(data);
            continue;
        }
        let padding = usize::from(MARKER_FULL - marker);
        if padding > GROUP {
            return Err(DecodeError::Malformed(position - 1));
        }
        let (kept, pad) = data.split_at(GROUP - padding);
        if pad.iter().any(|byte| *byte != 0) {
            return Err(DecodeError::Malformed(position - 1));
        }
        out.put_slice(kept);
        return if position == encoded.len() {
            Ok(())
        } else {
            Err(DecodeError::Trailing(position))
        };
    }
}

/// Returns whether `bytes` are exactly one encoding.
pub fn is_encoded(bytes: &[u8]) -> bool {
    decode(bytes).is_ok()
}

/// Returns the routing key range of an API V2 keyspace. The mode is `r` for raw keys or `x` for
/// transactional keys.
pub fn keyspace(mode: u8, id: u16) -> KeyRange {
    let begins = |id: u32| {
        let [_, high, middle, low] = id.to_be_bytes();
        encode(&[mode, high, middle, low])
    };
    KeyRange::new(begins(id.into()), begins(u32::from(id) + 1))
}

/// Returns the range that all keyspaces of one mode occupy.
pub fn keyspaces(mode: u8) -> KeyRange {
    KeyRange::new(encode(&[mode, 0]), encode(&[mode, 1]))
}

/// Returns the start and end of a keyspace's raw range, then those of its transactional range.
pub fn keyspace_borders(id: u16) -> [Bytes; 4] {
    let raw = keyspace(b'r', id);
    let transactional = keyspace(b'x', id);
    [raw.start, raw.end, transactional.start, transactional.end]
}

/// Returns the length of the encoding that is a prefix of `bytes`, if there is one.
pub fn encoding_in_front(bytes: &[u8]) -> Option<usize> {
    let groups = bytes.chunks_exact(GROUP + 1);
    let full = groups
        .take_while(|group| group[GROUP] == MARKER_FULL)
        .count();
    let length = (full + 1) * (GROUP + 1);
    let last = bytes.get(length - GROUP - 1..length)?;
    is_encoded(last).then_some(length)
}

/// Returns whether a key may be a region boundary.
///
/// A boundary must not extend an encoding, because it could separate the rows of one user key.
/// Within a keyspace it must be an encoding, because API V2 clients decode boundaries.
pub fn is_legal_border(boundary: &[u8]) -> bool {
    match encoding_in_front(boundary) {
        Some(length) => length == boundary.len(),
        None => !is_in(boundary, keyspaces),
    }
}

fn is_in(boundary: &[u8], part: impl Fn(u8) -> KeyRange) -> bool {
    matches!(boundary, [mode @ (b'r' | b'x'), 0, ..] if part(*mode).contains(boundary))
}

/// Returns a region as clients see it.
///
/// Boundaries are unchanged, with one exception. A cluster created by the first release may have an
/// undecodable boundary in the `DEFAULT` keyspace, which is rounded up with [`ceil`].
pub fn shown(mut region: Region) -> Region {
    for boundary in [&mut region.start_key, &mut region.end_key] {
        *boundary = shown_border(boundary);
    }
    region
}

/// Applies [`shown`] to one boundary.
pub fn shown_border(boundary: &Bytes) -> Bytes {
    if is_in(boundary, |mode| keyspace(mode, 0)) && encoding_in_front(boundary).is_none() {
        return ceil(boundary);
    }
    boundary.clone()
}

/// Returns the smallest encoding that is not below `boundary`. An empty boundary remains empty.
///
/// No encoding lies between the two, so they partition encoded keys identically. A result always
/// exists, because enough full groups of `FF` sort above any input.
pub fn ceil(boundary: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(boundary.len() + 2 * (GROUP + 1));
    let mut rest = boundary;
    if rest.is_empty() {
        return Bytes::new();
    }
    loop {
        // The data bytes can always be kept, because any group may follow a full one.
        let data_len = rest.len().min(GROUP);
        out.put_slice(&rest[..data_len]);
        out.put_bytes(0, GROUP - data_len);
        let group = &out[out.len() - GROUP..];
        let zeros = group.iter().rev().take_while(|byte| **byte == 0).count();
        let Some((wanted, after)) = rest[data_len..].split_first() else {
            // The input is exhausted, and the smallest marker is the one with the most padding.
            put_end(&mut out, zeros);
            return out.freeze();
        };
        if *wanted == MARKER_FULL {
            out.put_u8(MARKER_FULL);
            if after.is_empty() {
                put_least_group(&mut out);
                return out.freeze();
            }
            rest = after;
            continue;
        }
        // If more input follows, ending with the same marker would sort below it.
        let wanted_padding = usize::from(MARKER_FULL - wanted) - usize::from(!after.is_empty());
        put_end(&mut out, zeros.min(wanted_padding));
        return out.freeze();
    }
}

/// Ends an encoding after 8 data bytes. Without padding, that takes one more group.
fn put_end(out: &mut BytesMut, padding: usize) {
    out.put_u8(MARKER_FULL - padding as u8);
    if padding == 0 {
        put_least_group(out);
    }
}

/// Appends the empty final group.
fn put_least_group(out: &mut BytesMut) {
    out.put_bytes(0, GROUP);
    out.put_u8(MARKER_FULL - GROUP as u8);
}
