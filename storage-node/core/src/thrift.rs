//! Which follower the leaders of a crowded worker send to in portions.
//!
//! *Place*: each [`crate::store::Worker`] has one, which its replicas ask when they propose.
//!
//! *Why by store, not by region*: then a round writes to fewer stores, and fewer are woken. A choice by each region, anew
//! at each tick, brought less than half as much.
//!
//! *Life of a choice*: a race: everything is sent to everybody, and it is counted how often each store acknowledges before another →
//! most writes of a tick were proposed in rounds of [`Config::thrifty_from`] regions or more → every leader puts off the follower whose
//! store was ahead least → the rounds have become smaller, or [`TICKS`] have passed → the next race.
//!
//! *Limits and failure*: a store that has become slow is waited for until the next race. One that acknowledges nothing loses it.
//!
//! *Next stop*: `yadkv_consensus`'s `node::thrift`.

use crate::config::Config;
use std::collections::BTreeMap;
use yadkv_proto::id::{PeerId, StoreId};
use yadkv_proto::metapb::{PeerRole, Region};

/// Between two races. Fewer: less is spared; more: a slow store is waited for longer.
const TICKS: u32 = 30;

/// How the other stores did in the last race, or are doing in this one.
#[derive(Default)]
pub struct Thrift {
    scores: BTreeMap<StoreId, Score>,
    /// Until the next race; 0 while it is run.
    ticks_left: u32,
    /// Since the last round.
    writes: i64,
    /// Those in crowded rounds since the last tick, less those in others.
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

    /// Whether most writes before the last tick were proposed in crowded rounds, and no race is run.
    pub(crate) fn is_crowded(&self) -> bool {
        !self.races()
    }

    /// Whether acknowledgements are counted: in a race that somebody may lose.
    pub(crate) fn counts(&self) -> bool {
        self.races() && self.crowding > 0
    }

    /// A store has acknowledged an append, before another one or not.
    pub(crate) fn count(&mut self, store: StoreId, is_ahead: bool) {
        let score = self.scores.entry(store).or_default();
        score.acknowledged += 1;
        score.ahead += usize::from(is_ahead);
    }

    /// A write waits for the next round.
    pub(crate) fn write(&mut self) {
        self.writes += 1;
    }

    /// A round begins with so many regions.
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

    /// The follower of a region that is put off; none during a race.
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

    /// Whether acknowledgements are counted after a write in a round of so many regions.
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
        assert!(!counts(&mut thrift, 24, 24), "the race is over");
    }
}
