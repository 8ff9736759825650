//! Counts the confirmations of a [closing round](super::round) for each of its regions.
//!
//! `View` is the worker's handle for a replica, which this layer only carries.

use super::replica::ClosedAtIndex;
use crate::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::ClosingRegion;

/// The time after which a round stops waiting for confirmations.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// The contents of one step's messages.
pub(crate) type ByStore = BTreeMap<StoreId, Vec<ClosingRegion>>;

/// A promise that needs a quorum.
pub(crate) struct Candidate<View> {
    pub(crate) id: u64,
    pub(crate) view: View,
    pub(crate) promise: ClosedAtIndex,
    /// The number of confirmations that it still needs.
    missing: usize,
}

impl<View> Candidate<View> {
    /// Adds `ask`, the request for confirmation, to the message for each other voter.
    pub(crate) fn new<'a>(
        view: View,
        promise: ClosedAtIndex,
        ask: ClosingRegion,
        other_peers: impl Iterator<Item = &'a Peer>,
        asks: &mut ByStore,
    ) -> Self {
        let mut voters = 1;
        for peer in other_peers.filter(|peer| peer.role() != PeerRole::Learner) {
            asks.entry(StoreId(peer.store_id)).or_default().push(ask);
            voters += 1;
        }
        // The leader counts for itself, so half of the voters complete a majority. There is only one majority
        // to count, because a region in a joint state closes nothing.
        let missing = if planted::is(Planted::ClosedWithoutQuorum) {
            0
        } else {
            voters / 2
        };
        Self {
            id: ask.id,
            view,
            promise,
            missing,
        }
    }
}

/// A round that waits for confirmations.
pub(crate) struct OpenRound<View> {
    began: Moment,
    /// Sorted by region id.
    candidates: Vec<Candidate<View>>,
    /// The stores that have answered. The network may duplicate a message.
    answered: BTreeSet<StoreId>,
}

impl<View> OpenRound<View> {
    /// The candidates must be sorted by region id.
    pub(crate) fn new(candidates: Vec<Candidate<View>>, now: Moment) -> Self {
        debug_assert!(candidates.is_sorted_by_key(|one| one.id));
        Self {
            began: now,
            candidates,
            answered: BTreeSet::new(),
        }
    }

    pub(crate) fn has_timed_out(&self, now: Moment) -> bool {
        now.since(self.began) >= ROUND_TIMEOUT
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Removes the candidates that have their quorum.
    pub(crate) fn take_confirmed(&mut self) -> impl Iterator<Item = Candidate<View>> {
        self.candidates.extract_if(.., |one| one.missing == 0)
    }

    pub(crate) fn count(&mut self, from: StoreId, confirmed: &[ClosingRegion]) {
        if !self.answered.insert(from) {
            return;
        }
        // The sender's role needs no check. Only voters are asked, and a store confirms only the regions that it
        // was asked about.
        for region in confirmed {
            if let Ok(position) = self
                .candidates
                .binary_search_by_key(&region.id, |one| one.id)
            {
                let missing = &mut self.candidates[position].missing;
                *missing = missing.saturating_sub(1);
            }
        }
    }
}
