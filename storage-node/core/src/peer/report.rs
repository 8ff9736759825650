//! Heartbeats of a led region to the placement driver.
//!
//! *Life*: when leadership is won, when an entry of the new term is applied, when the placement driver has a
//! new leader itself, when a peer falls behind or has caught up, is silent or speaks again, when the region's size becomes
//! known or turns out to be less than half of what was told, when it has much more or less to do, and every `region_heartbeat`.
//!
//! *Invariants*: `approximate_kv_size` is 0 if and only if the size is not known. `approximate_size` and `approximate_keys`
//! are the estimate, whatever it is worth: placement drivers that know nothing else read those.
//!
//! *Limits*: one report a region and occasion, at most one a [`CHANGE_PACE`] because of its size or of peers that lag or are
//! silent.
//!
//! *Next stop*: `placement-driver/core`.

use super::Peer;
use crate::config::Config;
use crate::message::Effects;
use crate::planted::{self, Planted};
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb;
use yadkv_proto::pdpb::{PeerStats, RegionHeartbeatRequest};
use yadkv_proto::time::{Moment, Now};

/// Least time between two reports of what changes by itself: a peer that comes and goes must not flood.
const CHANGE_PACE: Duration = Duration::from_secs(1);
/// Silence after which a peer counts as down: more than an election and than a stall of its disk.
const DOWN_MIN: Duration = Duration::from_secs(5);

/// What was reported of the region, and when.
pub(super) struct Reports {
    /// The last report on its own occasion.
    last: Moment,
    /// Peers reported as lagging.
    pending: Vec<metapb::Peer>,
    /// Peers reported as down.
    down: Vec<u64>,
    /// The size that was reported as known.
    size: Option<u64>,
    /// When a change of one of these was reported.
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
    /// Reports the region now.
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

    /// Bytes of the region, if they are known. Of an empty one 1: 0 stands for what is not known.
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

    /// Peers that this leader has not heard of for long. One that is sent a snapshot may be busy with it.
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

    /// When the last tick was: as good as now for silence, which lasts many of them.
    pub(super) fn last_tick(&self) -> Moment {
        self.reports.clock.moment
    }

    /// Likewise with the wall clock, which is 0 before the first one.
    pub(super) fn clock(&self) -> Now {
        self.reports.clock
    }

    /// When the next report comes by itself.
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
