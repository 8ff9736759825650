//! Classifies region errors, for the metrics of stores and the SDK.

use crate::api::StoreResponse;
use crate::errorpb::Error;

/// The names of all kinds of region errors.
pub const KINDS: [&str; 12] = [
    "not_leader",
    "region_not_found",
    "epoch_not_match",
    "key_not_in_region",
    "store_not_match",
    "mismatch_peer",
    "server_is_busy",
    "disk_full",
    "merging",
    "stale_command",
    "too_large",
    "other",
];

/// Returns the error's name from [`KINDS`].
pub fn kind(error: &Error) -> &'static str {
    let is = [
        error.not_leader.is_some(),
        error.region_not_found.is_some(),
        error.epoch_not_match.is_some(),
        error.key_not_in_region.is_some(),
        error.store_not_match.is_some(),
        error.mismatch_peer_id.is_some(),
        error.server_is_busy.is_some(),
        error.disk_full.is_some(),
        error.proposal_in_merging_mode.is_some(),
        error.stale_command.is_some(),
        error.raft_entry_too_large.is_some(),
    ];
    let found = is.iter().zip(KINDS).find(|(is, _)| **is);
    found.map_or("other", |(_, kind)| kind)
}

macro_rules! region_errors {
    ($($name:ident),* $(,)?) => {
        impl StoreResponse {
            /// Returns the response's region error, if any.
            pub fn region_error(&self) -> Option<&Error> {
                match self {
                    $(Self::$name(response) => response.region_error.as_deref(),)*
                    Self::GetStoreSafeTs(_) | Self::RunTask(_) | Self::Recover(_) | Self::Witness(_) | Self::PollFeed(_) => None,
                }
            }

            /// Sets the region error of a response that has such a field.
            pub fn set_region_error(&mut self, error: Error) {
                match self {
                    $(Self::$name(response) => response.region_error = Some(Box::new(error)),)*
                    Self::GetStoreSafeTs(_) | Self::RunTask(_) | Self::Recover(_) | Self::Witness(_) | Self::PollFeed(_) => {}
                }
            }

            /// Removes and returns the response's region error, if any.
            pub fn take_region_error(&mut self) -> Option<Box<Error>> {
                match self {
                    $(Self::$name(response) => response.region_error.take(),)*
                    Self::GetStoreSafeTs(_) | Self::RunTask(_) | Self::Recover(_) | Self::Witness(_) | Self::PollFeed(_) => None,
                }
            }
        }
    };
}

region_errors! {
    RawGet, RawBatchGet, RawPut, RawBatchPut, RawDelete, RawBatchDelete, RawDeleteRange, RawScan, RawBatchScan,
    RawGetKeyTtl, RawCompareAndSwap, RawChecksum, KvGet, KvBatchGet, KvScan, KvScanLock, MvccGetByKey, MvccGetByStartTs, KvPrewrite,
    KvCommit, KvBatchRollback, KvCleanup, KvCheckTxnStatus, KvCheckSecondaryLocks, KvResolveLock, KvTxnHeartBeat,
    KvDeleteRange, KvPessimisticLock, KvPessimisticRollback, SplitRegion, CheckRegion, Sweep, UnsafeDestroyRange,
    Export, Fence, Ingest, GetHealthFeedback,
}
