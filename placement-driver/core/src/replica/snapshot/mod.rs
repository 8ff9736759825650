//! Raft snapshots of PD's whole state, for members that cannot catch up from the log.
//!
//! The leader streams chunks ([`send`]). The follower buffers and validates them ([`receive`]) and
//! then replaces its state and log ([`install`]).

pub(super) mod install;
pub(super) mod receive;
pub(super) mod send;

/// The version of the wire format.
const TRANSFER_FORMAT: u32 = 1;

/// The snapshot counters since this process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Snapshots sent and accepted.
    pub sent: u64,
    /// Snapshots that were started but not accepted.
    pub failed: u64,
    /// Snapshots received and installed.
    pub installed: u64,
}
