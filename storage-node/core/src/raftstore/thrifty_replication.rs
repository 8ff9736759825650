//! Thrifty replication: the leaders of a saturated worker batch their appends to the slowest
//! follower.
//!
//! The follower is chosen by store rather than by region, so that each round writes to, and wakes,
//! fewer stores. A worker alternates between two phases:
//!
//! 1. While probing, leaders replicate to all followers, and the worker counts how often each store
//!    acknowledges first.
//! 2. Once most writes of a tick arrive in rounds of at least [`Config::thrifty_from`] regions,
//!    each leader defers the follower whose store was ahead least often. This lasts until the
//!    rounds shrink or [`PROBE_INTERVAL_TICKS`] have passed.
//!
//! A store that becomes slow delays writes until the next probe. A store that acknowledges nothing
//! ranks last.

use crate::config::Config;
use std::collections::BTreeMap;
use yadkv_proto::id::{PeerId, StoreId};
use yadkv_proto::metapb::{PeerRole, Region};

/// Ticks between probes. Fewer save less work; more react later to a slow store.
const PROBE_INTERVAL_TICKS: u32 = 30;

/// A worker's ranking of the other stores.
#[derive(Default)]
pub struct ThriftyReplication {
    scores: BTreeMap<StoreId, Score>,
    /// Ticks until the next probe, or 0 while probing.
    ticks_left: u32,
    /// Writes since the last round.
    writes: i64,
    /// Writes in saturated rounds minus writes in other rounds, since the last tick.
    saturation: i64,
}

#[derive(Default)]
struct Score {
    acknowledged: usize,
    ahead: usize,
}

impl ThriftyReplication {
    fn is_probing(&self) -> bool {
        self.ticks_left == 0
    }

    /// Returns whether the worker was saturated in the last tick and is not probing.
    pub(crate) fn is_saturated(&self) -> bool {
        !self.is_probing()
    }

    /// Returns whether acknowledgements are counted, which is the case while a saturated worker
    /// probes.
    pub(crate) fn counts_acks(&self) -> bool {
        self.is_probing() && self.saturation > 0
    }

    /// Records an append acknowledgement and whether it was ahead of another store's.
    pub(crate) fn record_ack(&mut self, store: StoreId, is_ahead: bool) {
        let score = self.scores.entry(store).or_default();
        score.acknowledged += 1;
        score.ahead += usize::from(is_ahead);
    }

    pub(crate) fn record_write(&mut self) {
        self.writes += 1;
    }

    pub(crate) fn record_round(&mut self, regions: usize, config: &Config) {
        let writes = std::mem::take(&mut self.writes);
        let is_saturated = (1..=regions).contains(&config.thrifty_from);
        self.saturation += if is_saturated { writes } else { -writes };
    }

    pub(crate) fn tick(&mut self) {
        let continues = std::mem::take(&mut self.saturation) > 0 && !self.scores.is_empty();
        self.ticks_left = match continues {
            true => self
                .ticks_left
                .checked_sub(1)
                .unwrap_or(PROBE_INTERVAL_TICKS),
            false => 0,
        };
        if self.is_probing() {
            self.scores.clear();
        }
    }

    /// Returns the follower whose appends are deferred, or `None` while probing.
    pub(crate) fn slowest(&self, region: &Region, own: PeerId) -> Option<PeerId> {
        if self.is_probing() {
            return None;
        }
        let ahead_per_mille = |store| {
            let score = self.scores.get(&StoreId(store));
            score.map_or(0, |score| 1000 * score.ahead / score.acknowledged)
        };
        let followers = region.peers.iter().filter(|peer| peer.id != own.0);
        let voters = followers.filter(|peer| peer.role() == PeerRole::Voter);
        let slowest = voters.min_by_key(|peer| (ahead_per_mille(peer.store_id), peer.store_id));
        slowest.map(|peer| PeerId(peer.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether acknowledgements are counted after a write in a round of `regions`.
    fn counts(thrifty: &mut ThriftyReplication, regions: usize, thrifty_from: usize) -> bool {
        let config = Config {
            thrifty_from,
            ..Config::default()
        };
        thrifty.record_write();
        thrifty.record_round(regions, &config);
        thrifty.counts_acks()
    }

    #[test]
    fn acks_are_counted_only_while_a_saturated_worker_probes() {
        assert!(
            !counts(&mut ThriftyReplication::default(), 23, 24),
            "few regions"
        );
        assert!(
            !counts(&mut ThriftyReplication::default(), 24, 0),
            "turned off"
        );
        let mut thrifty = ThriftyReplication::default();
        assert!(counts(&mut thrifty, 24, 24));
        thrifty.record_ack(StoreId(2), true);
        thrifty.tick();
        assert!(!counts(&mut thrifty, 24, 24), "the probe has ended");
    }
}
