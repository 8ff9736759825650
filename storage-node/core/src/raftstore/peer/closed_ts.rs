//! A leader's part in a [closing round](crate::closed_ts::round), and its decision to record history.
//!
//! A region records from the first watch that needs it, until the GC safe point has passed the last
//! one. No cursor can be resumed after that. A new leader does not know the last watch, and counts
//! from its own first round.

use super::Peer;
use crate::closed_ts::demand::Wanted;
use crate::closed_ts::replica::Promise;
use crate::closed_ts::round::ClosingRound;
use crate::planted::{self, Planted};
use prost::Message;
use yadkv_proto::id::{Index, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, Track};

#[derive(Default)]
pub(super) struct ClosingState {
    /// A copy of the term in the view.
    published: Term,
    /// The term and epoch version to which the next two fields belong.
    leadership: (Term, u64),
    /// The timestamp of the last round in which a watch may have needed the history.
    needed_ts: u64,
    /// The index of the last `Track` proposal.
    proposed: Index,
    /// The time until which a follower serves a watch.
    follower_watched: Moment,
}

impl Peer {
    pub(super) fn publish_term(&mut self) {
        if self.closing.published != self.node.term() {
            self.closing.published = self.node.term();
            self.view.set_term(self.node.term());
        }
    }

    /// Returns what this leader can promise once a quorum confirms its term. The floor must be at
    /// least `ts`.
    pub(crate) fn prepare_promise(&self, ts: u64) -> Option<Promise> {
        // After a split, merge or membership change, another quorum can elect a leader for the keys.
        let is_stable = self.applied.term == self.node.term()
            && (!self.holds_writes() || planted::is(Planted::ClosesDuringMerge))
            && !self.node.has_pending_conf_change()
            && !self.node.is_joint();
        is_stable.then(|| {
            let clear = self.view.concurrency_manager().clear_up_to(ts);
            let ts = if planted::is(Planted::ClosingIgnoresMemoryLocks) {
                ts
            } else {
                clear
            };
            Promise {
                ts,
                index: self.node.last_index(),
            }
        })
    }

    /// Records the region's demand, and returns the command that it calls for.
    pub(crate) fn on_demand(
        &mut self,
        round: &ClosingRound,
        wanted: Option<&Wanted>,
        now: Moment,
    ) -> Option<Track> {
        let state = &mut self.closing;
        let history = self.applied.history;
        if wanted.is_none() && !history.recording {
            return None;
        }
        let leadership = (self.node.term(), self.view.version());
        if state.leadership != leadership {
            state.leadership = leadership;
            state.proposed = Index(0);
            state.needed_ts = if planted::is(Planted::NewLeaderStopsRecording) {
                0
            } else {
                round.ts
            };
        }
        let is_needed = wanted.is_some_and(|wanted| now < wanted.history);
        if is_needed {
            state.needed_ts = round.ts;
        }
        state.follower_watched = wanted.map_or(Moment(0), |wanted| wanted.follower);
        // Recording costs a hibernating region nothing, so it is not woken to stop.
        let continues = round.safe_point <= state.needed_ts || self.is_hibernating();
        let record = is_needed || (history.recording && continues);
        let is_due = record != history.recording || !history.is_tracked();
        (is_due && self.closing.proposed <= self.applied.index).then_some(Track { record })
    }

    pub(crate) fn propose_track(&mut self, track: Track, now: Now) {
        let command = Command {
            version: self.view.version(),
            operation: Some(Operation::Track(track)),
        };
        let entry = self.entry(vec![command], now);
        // A later round retries on failure.
        if let Ok(proposal) = self.node.propose(entry.encode_to_vec().into(), now.moment) {
            self.closing.proposed = proposal.index;
        }
    }

    /// Followers usually learn the commit index late and apply in batches, which would delay a watch.
    pub(super) fn announce_commit_to_watches(&mut self, now: Moment) {
        if now < self.closing.follower_watched && self.is_leader() {
            self.node.announce_commit();
        }
    }
}
