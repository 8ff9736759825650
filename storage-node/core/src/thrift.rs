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
const TICKS: u32 = 30;

/// A worker's ranking of the other stores.
#[derive(Default)]
pub struct Thrift {
    scores: BTreeMap<StoreId, Score>,
    /// Ticks until the next probe, or 0 while probing.
    ticks_left: u32,
    /// Writes since the last round.
    writes: i64,
    /// Writes in saturated rounds minus writes in other rounds, since the last tick.
    crowding: i64,
}

#[derive(Default)]
struct Score {
    acknowledged: usize,
    ahead: usize,
}

impl Thrift {
    fn races(&self) -> bool {
        self.ticks_left == 0
    }

    /// Returns whether the worker was saturated in the last tick and is not probing.
    pub(crate) fn is_crowded(&self) -> bool {
        !self.races()
    }

    /// Returns whether acknowledgements are counted, which is the case while a saturated worker
    /// probes.
    pub(crate) fn counts(&self) -> bool {
        self.races() && self.crowding > 0
    }

    /// Records an append acknowledgement and whether it was ahead of another store's.
    pub(crate) fn count(&mut self, store: StoreId, is_ahead: bool) {
        let score = self.scores.entry(store).or_default();
        score.acknowledged += 1;
        score.ahead += usize::from(is_ahead);
    }

    pub(crate) fn write(&mut self) {
        self.writes += 1;
    }

    pub(crate) fn round(&mut self, regions: usize, config: &Config) {
        let writes = std::mem::take(&mut self.writes);
        let is_crowded = (1..=regions).contains(&config.thrifty_from);
        self.crowding += if is_crowded { writes } else { -writes };
    }

    pub(crate) fn tick(&mut self) {
        let goes_on = std::mem::take(&mut self.crowding) > 0 && !self.scores.is_empty();
        self.ticks_left = match goes_on {
            true => self.ticks_left.checked_sub(1).unwrap_or(TICKS),
            false => 0,
        };
        if self.races() {
            self.scores.clear();
        }
    }

    /// Returns the follower whose appends are deferred, or `None` while probing.
    pub(crate) fn slowest(&self, region: &Region, own: PeerId) -> Option<PeerId> {
        if self.races() {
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
    fn counts(thrift: &mut Thrift, regions: usize, thrifty_from: usize) -> bool {
        let config = Config {
            thrifty_from,
            ..Config::default()
        };
        thrift.write();
        thrift.round(regions, &config);
        thrift.counts()
    }

    #[test]
    fn acknowledgements_are_counted_only_in_the_race_of_a_crowded_worker() {
        assert!(!counts(&mut Thrift::default(), 23, 24), "few regions");
        assert!(!counts(&mut Thrift::default(), 24, 0), "turned off");
        let mut thrift = Thrift::default();
        assert!(counts(&mut thrift, 24, 24));
        thrift.count(StoreId(2), true);
        thrift.tick();
        assert!(!counts(&mut thrift, 24, 24), "the probe has ended");
    }
}
