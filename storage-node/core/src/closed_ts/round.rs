//! Closing rounds, which advance the [closed timestamps](crate::closed_ts::replica) of all regions that
//! a store leads. A round writes no Raft entry and wakes no hibernating region.
//!
//! 1. The store gets a timestamp T from PD and raises its [floor](crate::closed_ts::stamp_clock) to it.
//! 2. Each leader raises `max_ts` to T, and takes its last log index I.
//! 3. The other stores raise their floors, and confirm the regions whose term is unchanged.
//! 4. With a quorum, the leader promises all replicas that T is closed at I.
//!
//! The leader itself stamps and commits above T from step 2 on. Any later leader needs the vote of a
//! confirming store. That vote carries the floor, and follows the issue of T, so the new leader also
//! syncs `max_ts` above T. Later splits, merges and membership changes have stamps above T, which
//! the resulting regions inherit.
//!
//! For example, store 3 has missed a round and then wins an election:
//!
//! ```text
//! store 1, leader   asks for 100, last index 7 ─────▶ closes 100 at index 7, and dies
//! store 2             raises its floor to 100, confirms ──────────▶ votes, with floor 100
//! store 3           is cut off, with floor 90 ──────────────────────▶ leads, and stamps 101
//! ```
//!
//! Without the floor in the vote, store 3 could stamp a write 91, after a watch has delivered checkpoint 100.

use crate::closed_ts::demand::{DemandExpiry, ServedBy, WatchDemand};
use crate::closed_ts::stamp_clock::StampClock;
use crate::planted::{self, Planted};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_consensus::message::grants_vote;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::RaftMessage;

/// The time between the rounds for the regions that are awake.
const AWAKE_INTERVAL: Duration = Duration::from_secs(1);
/// One of this many includes the hibernating regions. Those rounds are the main cost of an idle store, and
/// with fewer of them a replica would fall behind the default `region.stale_max`.
const HIBERNATING_PERIOD: u64 = 3;

/// The start of a round, which every Raft worker gets.
#[derive(Clone, Debug)]
pub struct ClosingRound {
    /// A fresh timestamp from PD.
    pub ts: Ts,
    /// The GC safe point, as far as the store knows it.
    pub safe_point: Ts,
    pub scope: Scope,
}

/// The regions of a round.
#[derive(Clone, Debug)]
pub struct Scope {
    pub(crate) watched: Arc<BTreeMap<RegionId, DemandExpiry>>,
    pub(crate) unwatched: Unwatched,
}

/// The regions that a round includes besides the watched ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unwatched {
    None,
    Awake,
    All,
}

/// Decides when a store starts rounds.
#[derive(Default)]
pub struct Schedule {
    next_awake: Moment,
    awake_rounds: u64,
}

impl Schedule {
    /// Returns the round that is due, if any, and the time until the next call.
    pub fn next(&mut self, demand: &WatchDemand, now: Moment) -> (Option<Scope>, Duration) {
        let watched = demand.regions(now);
        let mut unwatched = Unwatched::None;
        if self.next_awake <= now {
            self.next_awake = now.after(AWAKE_INTERVAL);
            self.awake_rounds += 1;
            unwatched = match self.awake_rounds % HIBERNATING_PERIOD {
                0 => Unwatched::All,
                _ => Unwatched::Awake,
            };
        }
        let scope = (unwatched != Unwatched::None || !watched.is_empty()).then(|| Scope {
            watched: watched.into(),
            unwatched,
        });
        (
            scope,
            demand
                .interval(ServedBy::Local, now)
                .min(demand.interval(ServedBy::Follower, now)),
        )
    }
}

/// Returns the floor that a message must carry, or 0.
pub(crate) fn floor_for(message: &RaftMessage, stamps: &StampClock) -> Ts {
    if grants_vote(message) && !planted::is(Planted::VoteWithoutFloor) {
        stamps.floor()
    } else {
        Ts::ZERO
    }
}
