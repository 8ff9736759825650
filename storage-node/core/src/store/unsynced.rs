//! Rounds that are in the log and not on the disk yet.
//!
//! *Place*: hosts go on while the disk works, or wait for it and say [`Worker::persisted`].
//!
//! *Life of a round*: its batch is written → [`Worker::written`] → [`Worker::sync_begins`] → [`Worker::sync_ended`]: what had to wait
//! leaves. Rounds that are written meanwhile need the next sync, which may begin before this one has ended.
//!
//! *Invariants*: no input comes between a round and its write (asserted). An end counts for what was written before the oldest sync
//! under way began: whichever has ended, it began no earlier. Of each region rounds become durable in their order.
//!
//! *Next stop*: `yadkv_consensus`'s `node::round`.

use super::{PREFETCHED, Worker};
use crate::message::{RegionRound, Round};
use crate::planted::{self, Planted};
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::Envelope;

/// How long a sync may take before its host makes no more rounds until it has ended: others take over from a store that is silent,
/// and not from one whose disk hangs.
pub const SYNC_PATIENCE: Duration = Duration::from_millis(50);

/// Those of all regions, oldest first.
#[derive(Default)]
pub(super) struct Unsynced {
    rounds: Vec<RegionRound>,
    /// How many of them each sync under way is for.
    syncing: VecDeque<usize>,
    /// A round was made and its batch is not in the log yet: replicas would look for its entries in vain.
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
    /// Whether all rounds are on the disk: the next one may be [`Worker::persisted`] as a whole.
    pub fn is_synced(&self) -> bool {
        self.unsynced.rounds.is_empty()
    }

    /// Whether there are rounds that no sync under way is for.
    pub fn wants_sync(&self) -> bool {
        self.unsynced.rounds.len() > self.unsynced.syncing.back().copied().unwrap_or(0)
    }

    /// The round's batch is in the log: a sync that begins after this is for it.
    pub fn written(&mut self, mut round: Round) {
        self.unsynced.writing = false;
        self.unsynced.rounds.append(&mut round.unsynced);
    }

    /// Instead of [`Self::written`], if the batch was synced too where it had to be, as all before it were: what may leave now.
    pub fn persisted(&mut self, round: Round, now: Now) -> Vec<Envelope> {
        assert!(self.is_synced(), "rounds are durable in their order");
        self.written(round);
        self.release(self.unsynced.rounds.len(), now)
    }

    /// Somebody is about to sync the log.
    pub fn sync_begins(&mut self) {
        self.unsynced.syncing.push_back(self.unsynced.rounds.len());
    }

    /// One of them has ended: what may leave now.
    pub fn sync_ended(&mut self, now: Now) -> Vec<Envelope> {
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

    /// So many of the oldest rounds are on the disk.
    fn release(&mut self, durable: usize, now: Now) -> Vec<Envelope> {
        let mut send = Vec::with_capacity(durable);
        for at in 0..durable {
            let next = &self.unsynced.rounds[at..durable];
            if at.is_multiple_of(PREFETCHED) {
                self.prefetch_synced(next.iter().map(|round| round.region));
            }
            let RegionRound {
                region,
                node,
                number,
            } = next[0];
            let peer = self.peers.get_mut(&region);
            let Some(peer) = peer.filter(|peer| peer.node().life() == node) else {
                continue;
            };
            peer.synced(number, now, &mut send);
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
        }
        self.unsynced.rounds.drain(..durable);
        send
    }
}
