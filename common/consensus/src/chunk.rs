//! Encodes a snapshot as numbered, checksummed chunks (Raft paper, section 7).
//!
//! Chunk 0 carries the caller's header. Each following chunk holds key-value pairs of one column
//! family in key order, and the last carries a checksum over all of them. The decoder accepts each
//! chunk exactly once and in order; any error ends the transfer.
//!
//! Regions and PD share this format, and each supplies its own header, transport and installation.

use bytes::Bytes;
use prost::Message;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Snapshot};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotHead, SnapshotPair, SnapshotPairs};

const CRC: crc::Crc<u32, crc::Table<16>> = crc::Crc::<u32, crc::Table<16>>::new(&crc::CRC_32_ISCSI);

/// A chunk that is corrupt or out of order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    #[error("expected chunk {wanted}, got {found}")]
    Order { found: u64, wanted: u64 },
    #[error("chunk {0} has a wrong checksum")]
    Checksum(u64),
    #[error("chunk {number}: {reason}")]
    Malformed { number: u64, reason: String },
}

/// Builds chunk 0.
pub fn first(head: SnapshotHead) -> SnapshotChunk {
    SnapshotChunk {
        head: Some(head),
        ..SnapshotChunk::default()
    }
}

/// Splits a key range of an engine snapshot into chunks.
#[derive(Clone, Debug)]
pub struct ChunkEncoder {
    /// The ranges that are left to read.
    rest: VecDeque<(ColumnFamily, KeyRange)>,
    bytes_max: usize,
    /// The number of the next chunk.
    number: u64,
    /// The running checksum of all chunks.
    sum: u32,
    done: bool,
}

impl ChunkEncoder {
    /// Starts at chunk 1. A chunk ends with the pair that reaches `bytes_max`, so it has at least
    /// one.
    pub fn new(families: &'static [ColumnFamily], range: KeyRange, bytes_max: usize) -> Self {
        Self {
            rest: families
                .iter()
                .map(|family| (*family, range.clone()))
                .collect(),
            bytes_max,
            number: 1,
            sum: 0,
            done: false,
        }
    }

    /// Adds a range, which must follow all others in column family and key.
    pub fn push(&mut self, family: ColumnFamily, range: KeyRange) {
        self.rest.push_back((family, range));
    }

    /// Returns the next chunk, or `None` after the last. Every call must pass the same `view`.
    pub fn next(&mut self, view: &dyn Snapshot) -> yadkv_engine::Result<Option<SnapshotChunk>> {
        if self.done {
            return Ok(None);
        }
        let mut chunk = SnapshotChunk {
            number: self.number,
            ..SnapshotChunk::default()
        };
        self.number += 1;
        while let Some((family, range)) = self.rest.pop_front() {
            let pairs = self.read(view, family, range)?;
            if !pairs.is_empty() {
                let family = u32::from(family.0);
                chunk.pairs = SnapshotPairs { family, pairs }.encode_to_vec().into();
                chunk.checksum = CRC.checksum(&chunk.pairs);
                self.sum = add(self.sum, chunk.checksum);
                return Ok(Some(chunk));
            }
        }
        self.done = true;
        chunk.last = true;
        chunk.checksum = self.sum;
        Ok(Some(chunk))
    }

    /// Reads one chunk of pairs and puts the rest of the range back.
    fn read(
        &mut self,
        view: &dyn Snapshot,
        family: ColumnFamily,
        range: KeyRange,
    ) -> yadkv_engine::Result<Vec<SnapshotPair>> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let visit = &mut |key: &[u8], value: &[u8]| {
            bytes += key.len() + value.len();
            pairs.push(SnapshotPair {
                key: Bytes::copy_from_slice(key),
                value: Bytes::copy_from_slice(value),
            });
            if bytes >= self.bytes_max {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let forward = Direction::Forward;
        view.scan(family, &range.start, &range.end, forward, visit)?;
        if let Some(last) = pairs.last().filter(|_| bytes >= self.bytes_max) {
            // Continue at the smallest key after the last one.
            self.rest.push_front((
                family,
                KeyRange::new([&last.key[..], &[0]].concat(), range.end),
            ));
        }
        Ok(pairs)
    }
}

/// Adds a chunk's checksum to the running checksum.
fn add(sum: u32, chunk: u32) -> u32 {
    CRC.checksum(&((u64::from(sum) << 32) | u64::from(chunk)).to_be_bytes())
}

/// Verifies and decodes the chunks after the header.
#[derive(Clone, Debug)]
pub struct ChunkDecoder {
    expected: u64,
    /// The running checksum of all chunks.
    sum: u32,
    finished: bool,
}

impl Default for ChunkDecoder {
    fn default() -> Self {
        Self {
            expected: 1,
            sum: 0,
            finished: false,
        }
    }
}

impl ChunkDecoder {
    /// Decodes the next chunk. Returns `None` for the last one.
    pub fn decode(&mut self, chunk: SnapshotChunk) -> Result<Option<SnapshotPairs>, ChunkError> {
        let number = chunk.number;
        if number != self.expected || chunk.head.is_some() || self.finished {
            return Err(ChunkError::Order {
                found: number,
                wanted: self.expected,
            });
        }
        self.expected += 1;
        let sum = if chunk.last {
            self.sum
        } else {
            CRC.checksum(&chunk.pairs)
        };
        if sum != chunk.checksum {
            return Err(ChunkError::Checksum(number));
        }
        if chunk.last {
            self.finished = true;
            return Ok(None);
        }
        self.sum = add(self.sum, sum);
        let pairs = SnapshotPairs::decode(chunk.pairs);
        let malformed = |error: prost::DecodeError| ChunkError::Malformed {
            number,
            reason: error.to_string(),
        };
        pairs.map(Some).map_err(malformed)
    }

    /// Returns the number of the expected chunk.
    pub fn expected(&self) -> u64 {
        self.expected
    }

    /// Returns whether the last chunk has arrived.
    pub fn is_finished(&self) -> bool {
        self.finished
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, Engine, LogEngine, WriteBatch};

    static FAMILIES: [ColumnFamily; 3] = [ColumnFamily(0), ColumnFamily(1), ColumnFamily(2)];

    /// Encodes the keys "b", "c" and "d" in two of three column families.
    fn chunks(bytes_max: usize) -> Vec<SnapshotChunk> {
        let engine = Memory::new(3);
        let mut batch = WriteBatch::new();
        for key in ["a", "b", "c", "d", "e"] {
            batch.put(ColumnFamily(0), key, "1");
            batch.put(ColumnFamily(2), key, "2");
        }
        engine.write(batch, Durability::Synced).unwrap();
        let view = engine.snapshot();
        let mut encoder = ChunkEncoder::new(&FAMILIES, KeyRange::new("b", "e"), bytes_max);
        std::iter::from_fn(|| encoder.next(&*view).unwrap()).collect()
    }

    fn open(chunks: Vec<SnapshotChunk>) -> Result<String, ChunkError> {
        let mut decoder = ChunkDecoder::default();
        let mut seen = String::new();
        for chunk in chunks {
            let Some(pairs) = decoder.decode(chunk)? else {
                seen.push('.');
                continue;
            };
            seen.push_str(&format!("{}:", pairs.family));
            for pair in pairs.pairs {
                seen.push_str(&String::from_utf8_lossy(&pair.key));
            }
        }
        Ok(seen)
    }

    #[test]
    fn chunks_round_trip() {
        let ends = [
            (1, "0:b0:c0:d2:b2:c2:d."),
            (4, "0:bc0:d2:bc2:d."),
            (99, "0:bcd2:bcd."),
        ];
        for (bytes_max, seen) in ends {
            assert_eq!(open(chunks(bytes_max)).unwrap(), seen, "{bytes_max}");
        }
    }

    #[test]
    fn corrupt_or_reordered_chunks_are_rejected() {
        let missing = ChunkError::Order {
            found: 3,
            wanted: 2,
        };
        type Corruption = fn(&mut Vec<SnapshotChunk>);
        let cases: [(Corruption, ChunkError); 5] = [
            (|chunks| drop(chunks.remove(1)), missing.clone()),
            (|chunks| chunks.swap(1, 2), missing),
            (|chunks| chunks[1].checksum ^= 1, ChunkError::Checksum(2)),
            (
                |chunks| chunks[1].pairs.truncate(0),
                ChunkError::Checksum(2),
            ),
            // The last chunk arrives too early.
            (
                |chunks| {
                    let mut last = chunks.pop().unwrap();
                    chunks.pop();
                    last.number -= 1;
                    chunks.push(last);
                },
                ChunkError::Checksum(6),
            ),
        ];
        for (corrupt, error) in cases {
            let mut sent = chunks(1);
            corrupt(&mut sent);
            assert_eq!(open(sent), Err(error));
        }
    }
}
