//! Region heartbeats from the leader to PD.
//!
//! A leader reports every `region_heartbeat`, on election, after applying its first entry, and when
//! PD's leader changes. It also reports when the pending or down peers change, when the size
//! becomes known or halves, when a fence is raised or lifted, and when the load changes sharply.
//!
//! `approximate_kv_size` is 0 if and only if the size is unknown. `approximate_size` and
//! `approximate_keys` always carry the estimate, for PD versions that read only those.

use super::Peer;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::Effects;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb;
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest};
use yadkv_proto::time::{Moment, Now};

/// Minimum interval between change-triggered heartbeats, so that a flapping peer cannot flood PD.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a message after which a peer is down. It exceeds an election and a short disk
/// stall.
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// The contents and times of the last heartbeats.
pub(super) struct Heartbeats {
    /// The time of the last periodic heartbeat.
    last: Moment,
    /// Peers reported as lagging.
    pending: Vec<metapb::Peer>,
    /// Peers reported as down.
    down: Vec<u64>,
    /// The size that was reported as known.
    size: Option<u64>,
    is_fenced: bool,
    /// The time of the last change-triggered heartbeat.
    changed: Moment,
}

impl Heartbeats {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            last: now,
            pending: Vec::new(),
            down: Vec::new(),
            size: None,
            is_fenced: false,
            changed: now,
        }
    }
}

impl Peer {
    /// Sends a heartbeat if this peer is the leader.
    pub fn heartbeat_pd(&mut self, effects: &mut Effects) {
        if !self.is_leader() {
            return;
        }
        self.heartbeats.pending = self.pending_peers();
        let down = self.down_peers();
        self.heartbeats.down = down.iter().map(id_of).collect();
        self.heartbeats.size = self.known_size();
        self.heartbeats.is_fenced = self.core.applied.fence.is_raised();
        let size = self.size.estimate();
        let mut report = RegionHeartbeatRequest {
            region: Some(self.core.view.region().clone()),
            leader: Some(*self.core.view.peer()),
            term: self.core.node.term().0,
            down_peers: down,
            pending_peers: self.heartbeats.pending.clone(),
            approximate_size: size.bytes,
            approximate_keys: size.keys,
            approximate_kv_size: self.heartbeats.size.unwrap_or(0),
            is_fenced: self.heartbeats.is_fenced,
            ..Default::default()
        };
        self.load.add_to_heartbeat(&self.core, &mut report);
        effects.heartbeats.push(report);
    }

    /// Returns the region size if it is known. An empty region reports 1, because 0 means unknown.
    pub fn known_size(&self) -> Option<u64> {
        let known = if planted::is(Planted::UnknownSizeReported) {
            Some(self.size.estimate())
        } else {
            self.size.known()
        };
        known.map(|size| size.bytes.max(1))
    }

    fn has_size_changed(&self) -> bool {
        match (self.heartbeats.size, self.known_size()) {
            (None, Some(_)) => true,
            (Some(reported), Some(size)) => size < reported / 2,
            (_, None) => false,
        }
    }

    /// Returns whether PD has yet to learn that the fence was raised or lifted.
    pub(super) fn has_fence_changed(&self) -> bool {
        self.heartbeats.is_fenced != self.core.applied.fence.is_raised()
    }

    /// Peers that do not keep up with this leader.
    fn pending_peers(&self) -> Vec<metapb::Peer> {
        let own = self.core.view.peer().id;
        let peers = self.core.view.region().peers.iter();
        peers
            .filter(|peer| peer.id != own && !self.core.node.is_caught_up(PeerId(peer.id)))
            .copied()
            .collect()
    }

    /// Returns the unresponsive peers, except those that may be busy with a snapshot.
    pub(super) fn down_peers(&self) -> Vec<PeerStats> {
        let own = self.core.view.peer().id;
        let peers = self.core.view.region().peers.iter();
        let unresponsive = peers.filter_map(|peer| {
            let id = PeerId(peer.id);
            let elapsed =
                self.contacts
                    .since_last_message(&self.core, id, self.core.last_tick.moment);
            let down = elapsed >= DOWN_AFTER && peer.id != own && !self.snapshots.is_sending_to(id);
            down.then_some(PeerStats {
                peer: Some(*peer),
                down_seconds: elapsed.as_secs(),
            })
        });
        unresponsive.collect()
    }

    fn has_changed_peers(&self) -> bool {
        self.pending_peers() != self.heartbeats.pending
            || self
                .down_peers()
                .iter()
                .map(id_of)
                .ne(self.heartbeats.down.iter().copied())
    }

    /// Returns the time at which a heartbeat may be due although nothing happens until then.
    pub(super) fn next_pd_heartbeat(&self, config: &Config) -> Moment {
        let periodic = self.heartbeats.last.after(config.region_heartbeat);
        let load = self.load.report.deadline().filter(|_| self.is_leader());
        load.map_or(periodic, |load| load.min(periodic))
    }

    pub(super) fn heartbeat_pd_if_due(&mut self, now: Now, config: &Config, effects: &mut Effects) {
        self.core.last_tick = now;
        let may_report = now.moment.since(self.heartbeats.changed) >= CHANGE_INTERVAL;
        if now.moment.since(self.heartbeats.last) >= config.region_heartbeat {
            self.heartbeats.last = now.moment;
            self.load.report.on_periodic_heartbeat();
            self.heartbeat_pd(effects);
        } else if self.is_leader() && self.load.is_report_due(&self.core) {
            self.heartbeat_pd(effects);
        } else if self.is_leader()
            && may_report
            && (self.has_size_changed() || self.has_changed_peers() || self.has_fence_changed())
        {
            self.heartbeats.changed = now.moment;
            self.heartbeat_pd(effects);
        }
    }
}

fn id_of(down: &PeerStats) -> u64 {
    down.peer.map_or(0, |peer| peer.id)
}
