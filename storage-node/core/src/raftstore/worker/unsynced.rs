//! Pipelined log syncs: tracks rounds that are written but not yet durable.
//!
//! The driver calls [`written`](super::Worker::written), [`sync_started`](super::Worker::sync_started) and
//! [`sync_finished`](super::Worker::sync_finished).
//! Rounds written during a sync need another one, and syncs may overlap. A completion is credited
//! to the oldest sync in flight, which is safe because the one that finished started no earlier.
//!
//! No input may come between a round and its write. A region's rounds become durable in order.

use super::worker_core::WorkerCore;
use crate::planted::{self, Planted};
use crate::raftstore::message::Round;
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_consensus::ReadyNumber;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::Envelope;

/// The sync duration after which the driver stops running rounds. A store with a stalled disk must
/// stop sending heartbeats, so that others take over.
pub const SYNC_STALL_TIMEOUT: Duration = Duration::from_millis(50);

/// One region's share of a round. It names the Raft node, which may be replaced before the sync
/// completes.
struct RegionRound {
    region: RegionId,
    node: u64,
    number: ReadyNumber,
}

/// The unsynced rounds of all regions, oldest first.
#[derive(Default)]
pub(super) struct Unsynced {
    rounds: Vec<RegionRound>,
    /// The number of rounds that each sync in flight covers.
    syncing: VecDeque<usize>,
    /// True between a round and its write, while peers could not read its entries from the log.
    writing: bool,
}

impl Unsynced {
    pub(super) fn assert_written(&self) {
        assert!(!self.writing, "no input before a round is written");
    }

    pub(super) fn round_begins(&mut self) {
        self.assert_written();
        self.writing = true;
    }

    pub(super) fn is_synced(&self) -> bool {
        self.rounds.is_empty()
    }

    pub(super) fn wants_sync(&self) -> bool {
        self.rounds.len() > self.syncing.back().copied().unwrap_or(0)
    }

    pub(super) fn written(&mut self, worker: &mut WorkerCore, round: Round) {
        self.writing = false;
        for (region, ready) in round.readies {
            let peer = worker
                .peers
                .get_mut(&region)
                .expect("invariant: no input since the round");
            let node = peer.node().instance();
            let number = peer.written(ready);
            self.rounds.push(RegionRound {
                region,
                node,
                number,
            });
            if peer.wants_round(&worker.shared.config) {
                worker.touched.push(region);
            }
        }
    }

    pub(super) fn persisted(
        &mut self,
        worker: &mut WorkerCore,
        round: Round,
        now: Now,
    ) -> Vec<Envelope> {
        assert!(self.is_synced(), "rounds are durable in their order");
        self.written(worker, round);
        self.release(worker, self.rounds.len(), now)
    }

    pub(super) fn sync_started(&mut self) {
        self.syncing.push_back(self.rounds.len());
    }

    pub(super) fn change_driver(&mut self, syncs: usize) {
        // The old driver's syncs will not be reported. The new one's may have begun before the rounds were written, and
        // counting them would acknowledge entries that are not durable.
        self.syncing = VecDeque::from(vec![0; syncs]);
    }

    pub(super) fn sync_finished(&mut self, worker: &mut WorkerCore, now: Now) -> Vec<Envelope> {
        let durable = self.finish_oldest_sync();
        self.release(worker, durable, now)
    }

    /// Returns the number of rounds that have become durable.
    fn finish_oldest_sync(&mut self) -> usize {
        self.assert_written();
        let Self {
            rounds, syncing, ..
        } = self;
        let mut durable = syncing.pop_front().unwrap_or(0);
        if planted::is(Planted::SyncCountsForLater) {
            durable = rounds.len();
        } else if planted::is(Planted::SyncCountsForYounger) {
            durable = syncing.back().copied().unwrap_or(durable);
        }
        for count in syncing {
            *count = count.saturating_sub(durable);
        }
        durable
    }

    /// Completes the oldest `durable` rounds.
    fn release(&mut self, worker: &mut WorkerCore, durable: usize, now: Now) -> Vec<Envelope> {
        let mut send = Vec::with_capacity(durable);
        for RegionRound {
            region,
            node,
            number,
        } in self.rounds.drain(..durable)
        {
            let peer = worker.peers.get_mut(&region);
            let Some(peer) = peer.filter(|peer| peer.node().instance() == node) else {
                continue;
            };
            peer.synced(number, now, &mut send);
            if peer.wants_round(&worker.shared.config) {
                worker.touched.push(region);
            }
        }
        send
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sync_that_the_new_driver_begins_afterwards_counts() {
        let round = RegionRound {
            region: RegionId(1),
            node: 1,
            number: ReadyNumber::default(),
        };
        let mut unsynced = Unsynced::default();
        unsynced.rounds.push(round);
        unsynced.sync_started();
        unsynced.change_driver(2);
        assert!(unsynced.wants_sync());
        unsynced.sync_started();
        assert_eq!([(); 3].map(|()| unsynced.finish_oldest_sync()), [0, 0, 1]);
    }
}
