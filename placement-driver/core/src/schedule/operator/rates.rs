//! Counts the replicas that operators have added to each store and removed from it in the last minute.

use super::step::Step;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

const WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerChange {
    Add,
    Remove,
}

/// Returns the replicas that these steps add and remove.
pub fn peer_changes(steps: &[Step]) -> impl Iterator<Item = (StoreId, PeerChange)> {
    steps.iter().filter_map(|step| match step {
        Step::AddLearner(peer) => Some((StoreId(peer.store_id), PeerChange::Add)),
        Step::Remove(peer) => Some((StoreId(peer.store_id), PeerChange::Remove)),
        _ => None,
    })
}

/// The start times of the operators, oldest first.
#[derive(Debug, Default)]
pub struct RecentChanges(BTreeMap<(StoreId, PeerChange), VecDeque<Moment>>);

impl RecentChanges {
    pub(super) fn record(&mut self, steps: &[Step], now: Moment) {
        for change in peer_changes(steps) {
            self.0.entry(change).or_default().push_back(now);
        }
    }

    pub(super) fn expire(&mut self, now: Moment) {
        self.0.retain(|_, starts| {
            starts.drain(..starts.partition_point(|start| now.since(*start) >= WINDOW));
            !starts.is_empty()
        });
    }

    pub fn count(&self, store: StoreId, change: PeerChange) -> usize {
        self.0.get(&(store, change)).map_or(0, VecDeque::len)
    }
}
