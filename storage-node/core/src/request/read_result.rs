//! The result buffer and the errors of reads.
//!
//! A request does not show how large its response will be, so whatever repeats in a response is counted in a
//! [`ResponseSize`]. Beyond [`SMALL_RESPONSE_BYTES_MAX`] it must reserve memory from its [`Caller`], and fails if it cannot.
//! A read also waits for its turn there.

use super::responder::{Caller, ReserveError};
use crate::config::SMALL_RESPONSE_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use prost::Message;
use yadkv_proto::kvrpcpb::KvPair;

/// An invalid request. The message goes into the response's `error` field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The key is outside the region. The client refreshes its route.
    #[error("{}", .0.message)]
    Region(yadkv_proto::errorpb::Error),
    /// The response exceeds the absolute limit. The client must request less.
    #[error("the response is too large after {0} bytes; request fewer pairs")]
    TooLarge(usize),
    /// Other large responses use up the memory budget. The client retries later.
    #[error("too many large responses are in flight")]
    Busy,
    /// The client no longer waits.
    #[error("the client cancelled the request")]
    Abandoned,
    /// An engine failure or corruption, which concerns both the client and the operator.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
}

/// Size of a packer's first block. Each further block doubles, up to the maximum.
const BLOCK_BYTES_MIN: usize = 16 << 10;
const BLOCK_BYTES_MAX: usize = 256 << 10;

/// Copies pairs into a few shared blocks, which avoids an allocation per key and value.
#[derive(Default)]
pub(crate) struct Packer {
    block: BytesMut,
    next_bytes: usize,
}

impl Packer {
    /// Copies one pair. `expected` is the most pairs that may still come, including this one.
    pub(crate) fn pack(&mut self, key: &[u8], value: &[u8], expected: u32) -> (Bytes, Bytes) {
        let needed = key.len() + value.len();
        if self.block.capacity() < needed {
            let all = needed.saturating_mul(expected as usize);
            let next = self.next_bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
            self.next_bytes = 2 * next;
            self.block = BytesMut::with_capacity(next.min(all).max(needed));
        }
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        let mut pair = self.block.split().freeze();
        let key = pair.split_to(key.len());
        (key, pair)
    }
}

/// The number of a batch's keys after which a read checks whether its client still waits.
const CANCEL_CHECK_KEYS: usize = 256;

/// Ends a read whose client has gone.
pub(crate) fn check_awaited(caller: &dyn Caller) -> Result<(), ReadError> {
    if caller.is_waiting() {
        Ok(())
    } else {
        Err(ReadError::Abandoned)
    }
}

/// The memory of a response that is being built.
pub(crate) struct ResponseSize<'a> {
    caller: &'a dyn Caller,
    bytes: usize,
}

impl<'a> ResponseSize<'a> {
    pub(crate) fn new(caller: &'a dyn Caller) -> Self {
        Self { caller, bytes: 0 }
    }

    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.bytes += bytes;
        if self.bytes <= SMALL_RESPONSE_BYTES_MAX {
            return Ok(());
        }
        self.caller
            .reserve(self.bytes)
            .map_err(|reason| match reason {
                ReserveError::Busy => ReadError::Busy,
                ReserveError::TooLarge => ReadError::TooLarge(self.bytes),
            })
    }
}

/// The pairs of a response, with their memory use.
pub(crate) struct ReadResult<'a> {
    pub(crate) pairs: Vec<KvPair>,
    pub(crate) packer: Packer,
    size: ResponseSize<'a>,
    /// The `bytes_limit` of a scan, or 0.
    bytes_limit: usize,
    turn: Option<Box<dyn Send>>,
}

impl<'a> ReadResult<'a> {
    pub(crate) fn new(caller: &'a dyn Caller) -> Self {
        Self {
            pairs: Vec::new(),
            packer: Packer::default(),
            size: ResponseSize::new(caller),
            bytes_limit: 0,
            turn: None,
        }
    }

    pub(crate) fn with_bytes_limit(mut self, bytes_limit: u32) -> Self {
        self.bytes_limit = bytes_limit as usize;
        self
    }

    /// Returns whether a scan must end its page here. A full page has at least one pair, after which the client continues.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full_at(self.size.bytes)
    }

    fn is_full_at(&self, bytes: usize) -> bool {
        self.bytes_limit != 0 && bytes > self.bytes_limit
    }

    /// A batch get calls this for each key, because absent keys take time although they add no pair.
    pub(crate) fn begin_key(&self, position: usize) -> Result<(), ReadError> {
        if (position + 1).is_multiple_of(CANCEL_CHECK_KEYS) {
            check_awaited(self.size.caller)?;
        }
        Ok(())
    }

    pub(crate) fn push(&mut self, key: Bytes, value: Bytes) -> Result<(), ReadError> {
        self.push_pair(KvPair {
            key,
            value,
            ..Default::default()
        })
    }

    /// Adds a pair, which may carry an error instead of a value.
    pub(crate) fn push_pair(&mut self, pair: KvPair) -> Result<(), ReadError> {
        // The error for a lock names its primary key, and may list all keys of its transaction.
        let error_bytes = pair.error.as_deref().map_or(0, Message::encoded_len);
        let bytes = size_of::<KvPair>() + pair.key.len() + pair.value.len() + error_bytes;
        let total = self.size.bytes + bytes;
        // A full page grows no further, so waiting would only hold its memory for longer.
        if total > SMALL_RESPONSE_BYTES_MAX && !self.is_full_at(total) {
            if self.turn.is_none() {
                self.turn = Some(self.size.caller.wait_for_turn());
            }
            check_awaited(self.size.caller)?;
        }
        self.size.add(bytes)?;
        self.pairs.push(pair);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packer_preserves_pairs_and_bounds_allocation() {
        let mut packer = Packer::default();
        let pairs: [(&[u8], &[u8]); 5] = [
            (b"a", b""),
            (b"", b"one"),
            (b"b", &[7; 3 * BLOCK_BYTES_MAX]),
            (b"c", &[8; 100]),
            (b"", b""),
        ];
        for (number, (key, value)) in pairs.into_iter().enumerate() {
            let packed = packer.pack(key, value, 5);
            assert!(packed.0 == key && packed.1 == value, "pair {number}");
        }
        for (expected, most) in [(1, 13), (100, 1300), (u32::MAX, BLOCK_BYTES_MIN)] {
            let mut packer = Packer::default();
            let _pair = packer.pack(b"key", &[1; 10], expected);
            let allocated = packer.block.capacity() + 13;
            assert!(
                allocated <= most,
                "{allocated} bytes where {expected} are expected"
            );
        }
    }
}
