//! Tick handling.
//!
//! A leader attaches a ReadIndex context to each heartbeat, so that the responses renew its lease
//! (`tests/scripts/lease`), and steps down without a quorum. While the group is being written to,
//! appends replace heartbeats, and the next heartbeat is timed from the last append.
//!
//! Any other replica counts towards its election timeout, subject to [`crate::election`], and
//! resends its ReadIndex requests.
//!
//! A late tick still counts as one. Ticks are never compared with real time.

use super::{Node, local_message};
use raft::eraftpb::MessageType;
use raft::{Progress, ProgressState};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;

/// The idle ticks after which applied entries are evicted even if a peer lacks them.
const IDLE_TICKS_MAX: u32 = 50;

impl Node {
    /// Advances time by one [`crate::Config::tick`]. Missed ticks are coalesced.
    pub fn tick(&mut self, now: Moment) {
        self.assert_accepts_input();
        if self.is_corrupt() {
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
        self.expire_delivered_snapshots();
        self.after_input(now);
    }

    fn tick_leader(&mut self, now: Moment) {
        let raft = &self.raw.raft;
        let regular = raft.heartbeat_elapsed() + 1 >= raft.heartbeat_timeout();
        let due = regular || self.heartbeat_deferred;
        let before = raft.msgs.len();
        // The appends may be one tick old.
        self.skip_heartbeat_ticks = if self.appends_suffice() {
            self.config.heartbeat_ticks - 1
        } else {
            self.skip_heartbeat_ticks.saturating_sub(1)
        };
        self.heartbeat_deferred = due && self.skip_heartbeat_ticks > 0;
        if due && !self.heartbeat_deferred {
            self.renew_lease_with_heartbeat(now);
        }
        self.raw.tick();
        if self.heartbeat_deferred {
            // A leader's tick sends only heartbeats, and raft-rs has no way to skip them.
            self.raw.raft.msgs.truncate(before);
        } else if due && !regular {
            self.raw.ping();
        }
    }

    /// Returns whether every peer has acknowledged an entry since the last tick. That renews the
    /// lease and resets election timers, so only reads still need heartbeats.
    fn appends_suffice(&self) -> bool {
        let raft = &self.raw.raft;
        let follows = |(_, peer): (&u64, &Progress)| {
            peer.state == ProgressState::Replicate && peer.matched > self.ticked_at.0
        };
        raft.pending_read_count() == 0 && raft.prs().iter().all(follows)
    }

    /// Attaches a ReadIndex context to the next heartbeat.
    fn renew_lease_with_heartbeat(&mut self, now: Moment) {
        let raft = &self.raw.raft;
        if !self.lease.renewable() {
            return;
        }
        // The only voter is its own quorum, so there is no response to wait for.
        if raft.prs().is_singleton() {
            self.lease.acknowledged(now);
            return;
        }
        let Some(context) = self.reads.start_renewal(now) else {
            return;
        };
        // `RawNode::read_index` would send its own heartbeats in addition to the tick's.
        let message = local_message(MessageType::MsgReadIndex, context);
        let commit = raft.raft_log.committed;
        let id = raft.id;
        self.raw.raft.read_only.add_request(commit, message, id);
    }

    /// Ticks a non-leader. While it must not campaign, it stays one tick short of its timeout.
    fn tick_election(&mut self, now: Moment) {
        // Override the timeout that raft-rs drew at random.
        let timeout = self.election.timeout_ticks(self.term());
        self.raw.raft.set_randomized_election_timeout(timeout);
        let elapsed = self.raw.raft.election_elapsed;
        // A campaign from a tick never passes `Election::admit`, so the timer itself is held back. The log must be
        // durable because raft-rs asserts that of a new leader.
        if self.election.must_wait(now) || !self.log_is_durable() {
            self.raw.raft.election_elapsed = elapsed.min(timeout.saturating_sub(2));
        } else if elapsed + 1 >= timeout && self.raw.raft.promotable() {
            self.election.on_campaign();
        }
        self.raw.tick();
    }

    /// Resends a follower's ReadIndex requests every heartbeat interval, in case one was lost.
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

    /// Evicts the applied entries that no peer needs.
    fn release_cache(&mut self) {
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        let mut index = self.applied_index().0;
        if self.raw.raft.state == raft::StateRole::Leader && self.idle_ticks < IDLE_TICKS_MAX {
            let peers = self.raw.raft.prs().iter();
            index = peers.fold(index, |least, (_, progress)| least.min(progress.matched));
        }
        self.raw.mut_store().release(Index(index));
    }
}
