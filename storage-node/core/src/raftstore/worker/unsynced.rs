//! Pipelined log syncs: tracks rounds that are written but not yet durable.
//!
//! The driver calls [`Worker::written`], [`Worker::sync_started`] and [`Worker::sync_finished`].
//! Rounds written during a sync need another one, and syncs may overlap. A completion is credited
//! to the oldest sync in flight, which is safe because the one that finished started no earlier.
//!
//! No input may come between a round and its write. A region's rounds become durable in order.

use super::Worker;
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
}

impl Worker {
    /// Returns whether all rounds are durable, as [`Worker::persisted`] requires.
    pub fn is_synced(&self) -> bool {
        self.unsynced.rounds.is_empty()
    }

    /// Returns whether some rounds are not covered by a sync in flight.
    pub fn wants_sync(&self) -> bool {
        self.unsynced.rounds.len() > self.unsynced.syncing.back().copied().unwrap_or(0)
    }

    /// Records that the round's batch is written. Any later sync covers it.
    pub fn written(&mut self, round: Round) {
        self.unsynced.writing = false;
        for (region, ready) in round.readies {
            let peer = self
                .peers
                .get_mut(&region)
                .expect("invariant: no input since the round");
            let node = peer.node().instance();
            let number = peer.written(ready);
            self.unsynced.rounds.push(RegionRound {
                region,
                node,
                number,
            });
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
        }
    }

    /// Replaces [`Self::written`] if the batch and all earlier ones are already durable. Returns
    /// the messages to send.
    pub fn persisted(&mut self, round: Round, now: Now) -> Vec<Envelope> {
        assert!(self.is_synced(), "rounds are durable in their order");
        self.written(round);
        self.release(self.unsynced.rounds.len(), now)
    }

    /// Records a sync. Call this before starting it.
    pub fn sync_started(&mut self) {
        self.unsynced.syncing.push_back(self.unsynced.rounds.len());
    }

    /// Records that a sync has finished, and returns the messages to send.
    pub fn sync_finished(&mut self, now: Now) -> Vec<Envelope> {
        self.unsynced.assert_written();
        let Unsynced {
            rounds, syncing, ..
        } = &mut self.unsynced;
        let mut durable = syncing.pop_front().unwrap_or(0);
        if planted::is(Planted::SyncCountsForLater) {
            durable = rounds.len();
        } else if planted::is(Planted::SyncCountsForYounger) {
            durable = syncing.back().copied().unwrap_or(durable);
        }
        for count in syncing {
            *count = count.saturating_sub(durable);
        }
        self.release(durable, now)
    }

    /// Completes the oldest `durable` rounds.
    fn release(&mut self, durable: usize, now: Now) -> Vec<Envelope> {
        let mut send = Vec::with_capacity(durable);
        for RegionRound {
            region,
            node,
            number,
        } in self.unsynced.rounds.drain(..durable)
        {
            let peer = self.peers.get_mut(&region);
            let Some(peer) = peer.filter(|peer| peer.node().instance() == node) else {
                continue;
            };
            peer.synced(number, now, &mut send);
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
        }
        send
    }
}
