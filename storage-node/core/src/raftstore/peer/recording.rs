//! A leader's decision to record its region's history, which it revisits in every
//! [closing round](crate::closed_ts::round).
//!
//! A region records from the first watch that needs it, until the GC safe point has passed the last
//! one. No cursor can be resumed after that. A new leader does not know the last watch, and counts
//! from its own first round.

use super::peer_core::PeerCore;
use crate::closed_ts::demand::DemandExpiry;
use crate::closed_ts::round::ClosingRound;
use crate::planted::{self, Planted};
use yadkv_proto::id::{Index, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::Track;
use yadkv_proto::yadkvpb::command::Operation;

#[derive(Default)]
pub(crate) struct HistoryRecording {
    /// The term and epoch version to which `needed_ts` and `proposed` belong.
    term: Term,
    version: u64,
    /// The timestamp of the last round in which a watch may have needed the history.
    needed_ts: Ts,
    /// The index of the last `Track` proposal.
    proposed: Index,
    /// The time until which a follower serves a watch.
    follower_watched: Moment,
}

impl HistoryRecording {
    /// Records the region's demand, and returns the command that it calls for.
    pub(crate) fn on_demand(
        &mut self,
        core: &PeerCore,
        round: &ClosingRound,
        wanted: Option<&DemandExpiry>,
        now: Moment,
    ) -> Option<Track> {
        let history = core.applied.history;
        if wanted.is_none() && !history.recording {
            return None;
        }
        if self.term != core.node.term() || self.version != core.view.version() {
            self.term = core.node.term();
            self.version = core.view.version();
            self.proposed = Index(0);
            self.needed_ts = if planted::is(Planted::NewLeaderStopsRecording) {
                Ts::ZERO
            } else {
                round.ts
            };
        }
        let is_needed = wanted.is_some_and(|wanted| now < wanted.history);
        if is_needed {
            self.needed_ts = round.ts;
        }
        self.follower_watched = wanted.map_or(Moment(0), |wanted| wanted.follower);
        // Recording costs a hibernating region nothing, so it is not woken to stop.
        let continues = round.safe_point <= self.needed_ts || core.is_hibernating();
        let record = is_needed || (history.recording && continues);
        let is_due = record != history.recording || !history.is_tracked();
        // The applied state does not show a proposal in flight, which every round would otherwise repeat.
        (is_due && self.proposed <= core.applied.index).then_some(Track { record })
    }

    pub(crate) fn propose_track(&mut self, core: &mut PeerCore, track: Track, now: Now) {
        // A later round retries on failure.
        if let Ok(proposal) = core.propose_command(Operation::Track(track), now) {
            self.proposed = proposal.index;
        }
    }

    /// Followers usually learn the commit index late and apply in batches, which would delay a watch.
    pub(super) fn announce_commit_to_watches(&mut self, core: &mut PeerCore, now: Moment) {
        if now < self.follower_watched && core.is_leader() {
            core.node.announce_commit();
        }
    }
}
