//! Looks up neighbouring keys with one iterator, which reads ahead and searches no index again.

use super::options::BLOB_BYTES_MIN;
use crate::Direction;
use bytes::Bytes;
use rocksdb::DBRawIterator;

/// The number of steps towards a key, after which a seek is cheaper.
const STEPS_MAX: usize = 8;

/// Moves the iterator to a key, and returns its value. Afterwards the caller must check the iterator's status.
pub(super) fn find(
    pairs: &mut DBRawIterator<'_>,
    direction: Direction,
    key: &[u8],
) -> Option<Bytes> {
    for _ in 0..STEPS_MAX {
        match (pairs.item(), direction) {
            // The next value is probably a blob too, which a step would read even if it is not wanted.
            (Some((_, value)), _) if value.len() as u64 >= BLOB_BYTES_MIN => break,
            (Some((at, _)), Direction::Forward) if at < key => pairs.next(),
            (Some((at, _)), Direction::Backward) if at > key => pairs.prev(),
            _ => break,
        }
    }
    // A seek would clear the error of a step.
    if pairs.key() != Some(key) && pairs.status().is_ok() {
        match direction {
            Direction::Forward => pairs.seek(key),
            Direction::Backward => pairs.seek_for_prev(key),
        }
    }
    let (at, value) = pairs.item()?;
    (at == key).then(|| Bytes::copy_from_slice(value))
}
