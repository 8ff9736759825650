//! Region heartbeats from the leader to PD.
//!
//! A leader reports every `region_heartbeat`, on election, after applying its first entry, and when
//! PD's leader changes. It also reports when the pending or down peers change, when the size
//! becomes known or halves, and when the load changes sharply.
//!
//! `approximate_kv_size` is 0 if and only if the size is unknown. `approximate_size` and
//! `approximate_keys` always carry the estimate, for PD versions that read only those.

use super::Peer;
use crate::config::Config;
use crate::message::Effects;
use crate::planted::{self, Planted};
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb;
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest};
use yadkv_proto::time::{Moment, Now};

/// Minimum interval between change-triggered heartbeats, so that a flapping peer cannot flood PD.
const CHANGE_PACE: Duration = Duration::from_secs(1);
/// The time without a message after which a peer is down. It exceeds an election and a short disk
/// stall.
const DOWN_MIN: Duration = Duration::from_secs(5);

/// The contents and times of the last heartbeats.
pub(super) struct Reports {
    /// The time of the last periodic heartbeat.
    last: Moment,
    /// Peers reported as lagging.
    pending: Vec<metapb::Peer>,
    /// Peers reported as down.
    down: Vec<u64>,
    /// The size that was reported as known.
    size: Option<u64>,
    /// The time of the last change-triggered heartbeat.
    changed: Moment,
    /// The last tick.
    clock: Now,
}

impl Reports {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            last: now,
            pending: Vec::new(),
            down: Vec::new(),
            size: None,
            changed: now,
            clock: Now {
                moment: now,
                wall_ms: 0,
            },
        }
    }
}

impl Peer {
    /// Sends a heartbeat if this peer is the leader.
    pub fn report(&mut self, effects: &mut Effects) {
        if !self.is_leader() {
            return;
        }
        self.reports.pending = self.pending();
        let down = self.down();
        self.reports.down = down.iter().map(id_of).collect();
        self.reports.size = self.known_size();
        let size = self.size.estimate();
        let mut report = RegionHeartbeatRequest {
            region: Some(self.view.region().clone()),
            leader: Some(*self.view.peer()),
            term: self.node.term().0,
            down_peers: down,
            pending_peers: self.reports.pending.clone(),
            approximate_size: size.bytes,
            approximate_keys: size.keys,
            approximate_kv_size: self.reports.size.unwrap_or(0),
            ..Default::default()
        };
        self.tell_work(&mut report);
        effects.reports.push(report);
    }

    /// Returns the region size if it is known. An empty region reports 1, because 0 means unknown.
    pub fn known_size(&self) -> Option<u64> {
        let known = match planted::is(Planted::UnknownSizeTold) {
            true => Some(self.size.estimate()),
            false => self.size.known(),
        };
        known.map(|size| size.bytes.max(1))
    }

    fn has_news_of_size(&self) -> bool {
        match (self.reports.size, self.known_size()) {
            (None, Some(_)) => true,
            (Some(told), Some(size)) => size < told / 2,
            (_, None) => false,
        }
    }

    /// Peers that do not keep up with this leader.
    fn pending(&self) -> Vec<metapb::Peer> {
        let own = self.view.peer().id;
        let peers = self.view.region().peers.iter();
        peers
            .filter(|peer| peer.id != own && !self.node.follows(PeerId(peer.id)))
            .copied()
            .collect()
    }

    /// Returns the unresponsive peers, except those that may be busy with a snapshot.
    pub(super) fn down(&self) -> Vec<PeerStats> {
        let own = self.view.peer().id;
        let peers = self.view.region().peers.iter();
        let silent = peers.filter_map(|peer| {
            let id = PeerId(peer.id);
            let silence = self.silence(id, self.last_tick());
            let down = silence >= DOWN_MIN && peer.id != own && !self.sending.contains_key(&id);
            down.then_some(PeerStats {
                peer: Some(*peer),
                down_seconds: silence.as_secs(),
            })
        });
        silent.collect()
    }

    fn has_changed_peers(&self) -> bool {
        self.pending() != self.reports.pending
            || self
                .down()
                .iter()
                .map(id_of)
                .ne(self.reports.down.iter().copied())
    }

    /// Returns the time of the last tick, which is precise enough for timeouts of many ticks.
    pub(super) fn last_tick(&self) -> Moment {
        self.reports.clock.moment
    }

    /// Returns both clocks at the last tick. The wall clock is 0 before the first one.
    pub(super) fn clock(&self) -> Now {
        self.reports.clock
    }

    /// Returns the time of the next periodic heartbeat.
    pub(super) fn next_report(&self, config: &Config) -> Moment {
        self.reports.last.after(config.region_heartbeat)
    }

    pub(super) fn report_if_due(&mut self, now: Now, config: &Config, effects: &mut Effects) {
        self.reports.clock = now;
        let paced = now.moment.since(self.reports.changed) >= CHANGE_PACE;
        if now.moment.since(self.reports.last) >= config.region_heartbeat {
            self.reports.last = now.moment;
            self.report(effects);
        } else if self.is_leader()
            && paced
            && (self.has_news_of_size() || self.has_changed_peers() || self.has_news_of_work())
        {
            self.reports.changed = now.moment;
            self.report(effects);
        }
    }
}

fn id_of(down: &PeerStats) -> u64 {
    down.peer.map_or(0, |peer| peer.id)
}
