//! Sends and receives the heartbeats of [store liveness](crate::region::store_liveness). They also carry each
//! store's [log sequence](crate::region::log_sequence), its contact with PD, its disk space, whether its
//! logs must shrink, and its [wall clock](crate::region::wall_clock).

use super::worker_core::WorkerCore;
use crate::health::disk_space::DiskSpace;
use crate::raftstore::peer::Peer;
use crate::region::store_liveness::{HEARTBEAT_TICKS, PdContact};
use crate::region::wall_clock::Source;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Beat, Envelope};

/// Ticks between refreshes of the stores that share a region with this one.
const NEIGHBOUR_TICKS: u64 = 50;
/// Ticks between two compactions for the sake of other stores.
const LARGE_LOGS_TICKS: u64 = 10;
/// The time for which a store says that its logs must shrink, after it has last found so.
const LARGE_LOGS_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Beats {
    /// Stores with replicas of the same regions.
    neighbours: BTreeSet<StoreId>,
    ticks: u64,
    has_large_logs_until: Moment,
    /// The bytes that each log may keep until then.
    log_share: u64,
}

impl Beats {
    pub(super) fn announce_large_logs(&mut self, share: u64, now: Moment) {
        self.log_share = share.max(1);
        self.has_large_logs_until = now.after(LARGE_LOGS_TIME);
    }

    /// Sends liveness heartbeats, except during a disk stall, when other stores should take over.
    pub(super) fn tick(&mut self, worker: &mut WorkerCore, disk_stalled: bool, now: Now) {
        self.ticks += 1;
        if self.ticks.is_multiple_of(LARGE_LOGS_TICKS) {
            compact_logs_for_followers(worker, now);
        }
        if worker.shard.number != 0 || disk_stalled {
            return;
        }
        let store_state = &worker.shared.store_state;
        let own = worker.shared.store;
        let is_due = self.ticks % HEARTBEAT_TICKS == 1;
        // A new store must not stay silent for long after it has got its first replicas.
        if self.ticks % NEIGHBOUR_TICKS == 1 || (is_due && self.neighbours.is_empty()) {
            let views = store_state.regions.all();
            let peers = views.iter().flat_map(|view| &view.region().peers);
            let stores = peers.map(|peer| StoreId(peer.store_id));
            self.neighbours = stores.filter(|store| *store != own).collect();
        }
        if !is_due {
            return;
        }
        let at = |store: StoreId| metapb::Peer {
            store_id: store.0,
            ..metapb::Peer::default()
        };
        for store in &self.neighbours {
            let beat = Beat {
                boot_id: worker.shared.boot_id,
                own: Some(store_state.sequences.own()),
                yours: store_state.sequences.of(*store),
                reaches_pd: store_state.liveness.pd_contact() == PdContact::Steady,
                wall_ms: now.wall_ms,
                is_disk_full: worker.disk_space == DiskSpace::Full,
                log_share: if now.moment < self.has_large_logs_until {
                    self.log_share
                } else {
                    0
                },
            };
            worker.effects.send.push(Envelope {
                from: Some(at(own)),
                to: Some(at(*store)),
                beat: Some(Box::new(beat)),
                ..Envelope::default()
            });
        }
        // This store counts towards its own regions' quorums.
        store_state
            .liveness
            .record_heartbeat(own, worker.shared.boot_id, now.moment);
    }
}

/// A follower with a small disk would otherwise fill it with the entries that its leaders keep for a third store.
fn compact_logs_for_followers(worker: &mut WorkerCore, now: Now) {
    let liveness = &worker.shared.store_state.liveness;
    let shares = liveness.log_shares(now.moment);
    if shares.is_empty() {
        return;
    }
    let least_share = |peer: &Peer| {
        let region = peer.view().region();
        let replicas = region.peers.iter();
        replicas
            .filter_map(|replica| shares.get(&StoreId(replica.store_id)).copied())
            .min()
    };
    worker.compact_logs(least_share, now);
}

pub(super) fn on_beat(worker: &WorkerCore, from: StoreId, beat: &Beat, now: Moment) {
    let store_state = &worker.shared.store_state;
    store_state
        .liveness
        .record_heartbeat(from, beat.boot_id, now);
    store_state.liveness.set_reaches_pd(from, beat.reaches_pd);
    store_state.liveness.set_disk_full(from, beat.is_disk_full);
    store_state.liveness.set_log_share(from, beat.log_share);
    if beat.wall_ms != 0 {
        store_state
            .wall_clock
            .observe(Source::Store(from), beat.wall_ms, now);
    }
    store_state.check_own_sequence(beat.yours);
    if let Some(sequence) = beat.own.filter(|sequence| sequence.store_id == from.0) {
        store_state.sequences.observe(sequence);
    }
}
