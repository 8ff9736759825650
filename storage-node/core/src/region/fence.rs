//! The fence, which closes a region to clients while a restore loads it.
//!
//! A fence covers one or more [`DataKind`]s, because API V1 keys share their regions with the API V2
//! keyspaces. It is part of the apply state, so snapshots carry it and splits inherit it. A fenced
//! region does not merge.
//!
//! Each step of a restore has a new timestamp as its **fencing token**. A region remembers the highest
//! token that it has seen, even after the fence is lifted, and rejects lower ones. A delayed request
//! of an earlier step or of a deposed coordinator therefore changes nothing.

use crate::request::responder::Kind;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::yadkvpb::DataKind;

const KIND_BITS: u32 = 4;

/// The fence of one region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    /// The highest token that the region has seen.
    pub token: u64,
    /// One bit for each fenced [`DataKind`].
    pub kinds: u32,
}

impl Fence {
    pub fn is_raised(self) -> bool {
        self.kinds != 0
    }

    pub fn covers(self, kind: DataKind) -> bool {
        self.kinds & bit(kind) != 0
    }

    /// Returns whether the holder of `token` may read and write this kind of data.
    pub fn admits(self, token: u64, kind: DataKind) -> bool {
        // The token outlives the fence. If it alone counted, a delayed batch could overwrite what clients have
        // written since the fence was lifted.
        self.covers(kind) && self.token == token
    }

    /// Adds a kind of data to the fence.
    pub fn raise(&mut self, kind: DataKind) {
        self.kinds |= bit(kind);
    }

    /// Packs the fence into a word that readers can load atomically. The token keeps 60 bits, which
    /// hold every timestamp until the year 2109.
    pub(super) fn pack(self) -> u64 {
        self.token << KIND_BITS | u64::from(self.kinds)
    }

    pub(super) fn unpack(word: u64) -> Self {
        Self {
            token: word >> KIND_BITS,
            kinds: (word % (1 << KIND_BITS)) as u32,
        }
    }
}

fn bit(kind: DataKind) -> u32 {
    1 << kind as u32
}

/// Returns the kind of data that a request addresses.
pub fn data_kind(txn: bool, context: &Context) -> DataKind {
    DataKind::of(txn, context.api_version() == ApiVersion::V2)
}

/// Returns the kind of data that a client's read or lock request needs unfenced.
///
/// Commands that end a transaction and GC pass through a fence, so that the restore can resolve the
/// remaining locks and the cluster's safe point keeps advancing. A heartbeat does not: the restore would wait for a
/// transaction that waits for the fence. Apply checks the raw writes.
pub fn needed_by(kind: Kind, context: &Context) -> Option<DataKind> {
    match kind {
        Kind::RawGet
        | Kind::RawBatchGet
        | Kind::RawScan
        | Kind::RawBatchScan
        | Kind::RawGetKeyTtl
        | Kind::RawChecksum
        | Kind::Export => Some(data_kind(false, context)),
        Kind::KvGet
        | Kind::KvBatchGet
        | Kind::KvScan
        | Kind::KvPrewrite
        | Kind::KvTxnHeartBeat
        | Kind::KvPessimisticLock => Some(data_kind(true, context)),
        _ => None,
    }
}
