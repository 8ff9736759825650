//! The checks that keep no state, which the hosts reach through the scheduler.

use yadkv_engine::memory::Memory;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::raftstore::consistency_check::report::Report;
use yadkv_storage_core::raftstore::peer::Peer;

/// Each returns a violation.
#[derive(Clone, Copy)]
pub struct Probes {
    /// Sees a Raft message, and its sender's log engine.
    pub message: fn(&Memory, &Envelope) -> Option<String>,
    pub consistency_report: fn(&Report) -> Option<String>,
    /// Sees a store's number, its data engine, a leader and that leader's heartbeat.
    pub reported_size: fn(usize, &Memory, &Peer, &RegionHeartbeatRequest) -> Option<String>,
}

impl Probes {
    pub const NONE: Self = Self {
        message: |_, _| None,
        consistency_report: |_| None,
        reported_size: |_, _, _, _| None,
    };
}
