//! What a node does when time passes.
//!
//! *Place*: part of [`Node`]; servers and the simulation call [`Node::tick`] at [`crate::Config::tick`].
//!
//! *Life of a tick*: a leader whose heartbeat is due attaches a read context to it, so that the acknowledgements
//! renew its lease, and raft-rs sends it or steps down if too few peers were heard of lately → anyone else counts
//! towards its next campaign, unless a promise of [`crate::election`] forbids one, and asks again for the
//! answers to its reads. While a group is being written to, its heartbeat is put off: it comes as long after the last
//! append as it would after another heartbeat.
//!
//! *Why [`Node::count_tick`]*: it needs a few lines of the processor's cache, and a tick with what its caller does beside it dozens.
//!
//! *Limits*: one tick is one tick however late it comes; real time is compared with real time only.
//!
//! *Scenario*: `common/consensus/tests/scripts/lease`.
//!
//! *Next stop*: [`crate::election`].

use super::{Node, carrying};
use raft::eraftpb::MessageType;
use raft::{Progress, ProgressState};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;

/// Ticks without an append after which applied entries leave the cache even if a peer lacks them.
const QUIET_TICKS_MAX: u32 = 50;

impl Node {
    /// One [`crate::Config::tick`] has passed. Missed ticks are given as one.
    pub fn tick(&mut self, now: Moment) {
        self.assert_accepts_input();
        if self.is_damaged() {
            return;
        }
        if self.raw.raft.state == raft::StateRole::Leader {
            self.tick_leader(now);
        } else {
            self.tick_election(now);
            self.retry_reads();
        }
        self.ticked_at = self.last_index();
        self.release_cache();
        self.forget_arrived();
        self.adjust(now);
    }

    /// Instead of a tick, if all that it would do is count: in a follower that has heard its leader within a heartbeat's time, and
    /// asks it nothing. Whether that is so.
    pub fn count_tick(&mut self) -> bool {
        self.assert_accepts_input();
        let raft = &mut self.raw.raft;
        let follows = raft.state == raft::StateRole::Follower && raft.leader_id != raft::INVALID_ID;
        let only_counts = follows
            && raft.election_elapsed < raft.heartbeat_timeout()
            && !self.reads.has_pending();
        raft.election_elapsed += usize::from(only_counts);
        only_counts
    }

    fn tick_leader(&mut self, now: Moment) {
        let raft = &self.raw.raft;
        let regular = raft.heartbeat_elapsed() + 1 >= raft.heartbeat_timeout();
        let (due, before) = (regular || self.owes_heartbeat, raft.msgs.len());
        // Appends that suffice may be a tick old.
        self.spared_ticks = match self.appends_suffice() {
            true => self.config.heartbeat_ticks - 1,
            false => self.spared_ticks.saturating_sub(1),
        };
        self.owes_heartbeat = due && self.spared_ticks > 0;
        if due && !self.owes_heartbeat {
            self.renew_lease_with_heartbeat(now);
        }
        self.raw.tick();
        if self.owes_heartbeat {
            // A leader's tick sends nothing but heartbeats, and raft-rs cannot be told to leave them out.
            self.raw.raft.msgs.truncate(before);
        } else if due && !regular {
            self.raw.ping();
        }
        if regular || self.commit() < self.ticked_at {
            self.send_portion();
        }
    }

    /// Whether everybody has acknowledged an entry that is younger than a tick, or all that it was sent if it waits for a portion.
    /// That has renewed the lease and put elections off; only reads need heartbeats besides.
    fn appends_suffice(&self) -> bool {
        let raft = &self.raw.raft;
        let follows = |(id, peer): (&u64, &Progress)| {
            let has_acknowledged = match self.thrift.owes(*id) {
                true => peer.matched + 1 >= peer.next_idx,
                false => peer.matched > self.ticked_at.0,
            };
            peer.state == ProgressState::Replicate && has_acknowledged
        };
        raft.pending_read_count() == 0 && raft.prs().iter().all(follows)
    }

    /// A heartbeat that is about to be sent carries a read context, whose confirmation renews the lease.
    fn renew_lease_with_heartbeat(&mut self, now: Moment) {
        let raft = &self.raw.raft;
        if !self.lease.renewable() {
            return;
        }
        if raft.prs().is_singleton() {
            self.lease.acknowledged(now);
            return;
        }
        let Some(context) = self.reads.start_renewal(now) else {
            return;
        };
        // `RawNode::read_index` would send a second round of heartbeats beside the one of the tick.
        let message = carrying(MessageType::MsgReadIndex, context);
        let (commit, id) = (raft.raft_log.committed, raft.id);
        self.raw.raft.read_only.add_request(commit, message, id);
    }

    /// A tick of a replica that does not lead; stays one tick short of a campaign while it must not campaign.
    fn tick_election(&mut self, now: Moment) {
        // raft-rs has drawn one by chance.
        let timeout = self.election.timeout_ticks(self.term());
        self.raw.raft.set_randomized_election_timeout(timeout);
        let elapsed = self.raw.raft.election_elapsed;
        if self.election.must_wait(now) || !self.log_is_durable() {
            self.raw.raft.election_elapsed = elapsed.min(timeout.saturating_sub(2));
        } else if elapsed + 1 >= timeout && self.raw.raft.promotable() {
            self.election.campaigned();
        }
        self.raw.tick();
    }

    /// A follower's reads get lost with any message: send them again at heartbeat pace.
    fn retry_reads(&mut self) {
        self.ticks_since_retry += 1;
        if self.ticks_since_retry < self.config.heartbeat_ticks {
            return;
        }
        self.ticks_since_retry = 0;
        for context in self.reads.contexts() {
            self.raw.read_index(context.to_vec());
        }
    }

    /// Gives back cached entries that are applied here and that no peer will ask for.
    fn release_cache(&mut self) {
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        let mut index = self.applied_index().0;
        if self.raw.raft.state == raft::StateRole::Leader && self.quiet_ticks < QUIET_TICKS_MAX {
            let peers = self.raw.raft.prs().iter();
            index = peers.fold(index, |least, (_, progress)| least.min(progress.matched));
        }
        self.raw.mut_store().release(Index(index));
    }
}
