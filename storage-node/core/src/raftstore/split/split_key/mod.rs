//! The rules for legal split keys.
//!
//! Raw V1 keys and memcomparable keys share one ordered space. All rows of an encoded key start
//! with its encoding and must stay in one region, so no encoding may be a proper prefix of a
//! boundary. Inside an API V2 keyspace a boundary must itself be an encoding, because clients
//! decode it (see `proto/README.md`).
//!
//! ```text
//! user0000000000000042   no encoded prefix         legal as it is
//! [encoding]suffix       a row of an encoded key   rounded down to [encoding]
//! ```
//!
//! Encodings are prefix-free, so a key has at most one as a prefix and [`at_or_before`] is
//! unambiguous. The rounding is monotonic, and every key between the result and the input starts
//! with the result.

use bytes::Bytes;
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;

/// Maximum keys per split. A larger request is rejected; a split by size leaves the excess to the
/// next check.
pub use yadkv_proto::api::CUTS_MAX;

/// Maximum length of a split key, which is also PD's limit. It amply fits an encoded 8 KiB key.
pub const SPLIT_KEY_BYTES_MAX: usize = 32 << 10;

/// Most bytes of a key that an error shows.
const SHOWN_BYTES_MAX: usize = 64;

/// The reason for rejecting a set of split keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSplitKey {
    /// No keys, or too many; the field counts them.
    #[error("{0} split keys: give 1 to {CUTS_MAX}")]
    Count(usize),
    /// This key is not above the one before it.
    #[error("split key \"{}\" is not above the one before it: give them in ascending order, each once", abbreviated(.0))]
    NotAscending(Bytes),
    #[error("split key \"{}\" is too long: the limit is {SPLIT_KEY_BYTES_MAX} bytes", abbreviated(.0))]
    TooLong(Bytes),
    /// This key is the region's start or end.
    #[error("split key \"{}\" is already a region boundary: omit it", abbreviated(.0))]
    AtBoundary(Bytes),
    /// This key belongs to another region.
    #[error("split key \"{}\" is outside of the region: look up its region again", abbreviated(.0))]
    Outside(Bytes),
    /// The key would separate the rows of one encoded key.
    #[error("split key \"{}\" separates rows of one encoded key: split at its first {encoding_len} bytes", abbreviated(.key))]
    Illegal {
        key: Bytes,
        /// The length of its encoded prefix.
        encoding_len: usize,
    },
    /// This key lies in a keyspace of API V2, whose clients could not decode it.
    #[error("split key \"{}\" lies in an API V2 keyspace and is not an encoded key: split at a key of that keyspace", abbreviated(.0))]
    InKeyspace(Bytes),
}

fn abbreviated(key: &[u8]) -> String {
    match key.get(..SHOWN_BYTES_MAX) {
        Some(prefix) if key.len() > SHOWN_BYTES_MAX => {
            format!("{}… ({} bytes)", prefix.escape_ascii(), key.len())
        }
        _ => key.escape_ascii().to_string(),
    }
}

/// Rounds `key` down to its encoded prefix, if it has one.
pub fn at_or_before(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..legal_len(key)])
}

/// Returns the length of the key's encoded prefix, or of the whole key if there is none.
fn legal_len(key: &[u8]) -> usize {
    codec::encoding_in_front(key).unwrap_or(key.len())
}

/// Returns [`at_or_before`] if that is a legal boundary strictly inside `range`.
pub fn legal_inside(range: &KeyRange, key: &[u8]) -> Option<Bytes> {
    let boundary = &key[..legal_len(key)];
    let is_inside = boundary > &range.start[..] && range.contains(boundary);
    (is_inside && codec::is_legal_border(boundary)).then(|| Bytes::copy_from_slice(boundary))
}

/// Validates split keys for `range`. The error names the first invalid key.
pub fn check(range: &KeyRange, keys: &[Bytes]) -> Result<(), InvalidSplitKey> {
    if keys.is_empty() || keys.len() > CUTS_MAX {
        return Err(InvalidSplitKey::Count(keys.len()));
    }
    let mut before: Option<&Bytes> = None;
    for key in keys {
        if before.is_some_and(|before| key <= before) {
            return Err(InvalidSplitKey::NotAscending(key.clone()));
        }
        if key.len() > SPLIT_KEY_BYTES_MAX {
            return Err(InvalidSplitKey::TooLong(key.clone()));
        }
        let is_end = !range.end.is_empty() && *key == range.end;
        if *key == range.start || is_end {
            return Err(InvalidSplitKey::AtBoundary(key.clone()));
        }
        if !range.contains(key) {
            return Err(InvalidSplitKey::Outside(key.clone()));
        }
        let encoding_len = legal_len(key);
        if encoding_len < key.len() {
            return Err(InvalidSplitKey::Illegal {
                key: key.clone(),
                encoding_len,
            });
        }
        if !codec::is_legal_border(key) {
            return Err(InvalidSplitKey::InKeyspace(key.clone()));
        }
        before = Some(key);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
