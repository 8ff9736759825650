//! Unique values, and the short form in which the checkers keep them.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

/// The length of the shortest unique value, which is also the part of a value that a digest keeps.
pub(crate) const LABEL_BYTES: usize = 16;

/// Returns a printable value of at least [`LABEL_BYTES`] that no other write has, and that compresses badly.
pub(crate) fn unique_value(random: &mut StdRng, bytes: usize) -> Bytes {
    let mut value = vec![0_u8; bytes.max(LABEL_BYTES)];
    random.fill(&mut value[..]);
    for byte in &mut value {
        *byte = b'a' + *byte % 26;
    }
    value.into()
}

/// Stands for a value of any length, so that the memory of a checker depends only on the number of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest {
    label: [u8; LABEL_BYTES],
    bytes: usize,
    hash: u64,
}

impl Digest {
    pub(crate) fn of(value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        let kept = value.len().min(LABEL_BYTES);
        let mut label = [0; LABEL_BYTES];
        label[..kept].copy_from_slice(&value[..kept]);
        Self {
            label,
            bytes: value.len(),
            hash: xxh3_64(value),
        }
    }

    /// Returns the number of a counter.
    pub(crate) fn number(&self) -> Option<i64> {
        let text = std::str::from_utf8(self.label.get(..self.bytes)?).ok()?;
        text.parse().ok()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.label.get(..self.bytes) {
            Some(value) => write!(formatter, "\"{}\"", value.escape_ascii()),
            None => write!(
                formatter,
                "\"{}...\" ({} bytes, hash {:016x})",
                self.label.escape_ascii(),
                self.bytes,
                self.hash
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_differ_only_after_their_label_have_different_digests() {
        let value = [b'a'; 300];
        let mut other = value;
        other[299] = b'b';
        assert_ne!(Digest::of(value), Digest::of(other));
        assert_ne!(Digest::of(value).to_string(), Digest::of(other).to_string());
    }
}
