//! Applies online configuration changes, which the server has validated.
//!
//! Most settings are read on use; only the consistency check and size check schedules need a reset.
//! New size limits may cause one background scan of every region that this store leads.

use super::worker_core::WorkerCore;
use crate::config::Config;
use crate::raftstore::peer::Peer;
use crate::raftstore::split::measure::SplitLimits;
use yadkv_proto::time::Now;

pub(super) fn configure(worker: &mut WorkerCore, wanted: &Config, now: Now) {
    let config = &mut worker.shared.config;
    let limits = SplitLimits::of(config);
    let interval = config.check_interval;
    if !config.update_online(wanted) {
        return;
    }
    let sizes = limits != SplitLimits::of(config);
    let checks = interval != config.check_interval;
    for peer in worker.peers.values_mut() {
        if sizes {
            peer.size.on_limits_changed();
        }
        if checks {
            peer.checks.on_interval_changed();
        }
    }
    if sizes || checks {
        worker.wake_all(Peer::is_leader, now);
    }
}
