//! Handles Raft's `Ready`, in two steps around the log write.
//!
//! [`Peer::round`] adds entries and hard state to the worker's batch, and emits the messages and
//! committed entries that do not depend on it. [`Peer::synced`] releases the other messages,
//! possibly some rounds later. A peer with nothing to persist does not wait for the disk.
//!
//! The read delegate is withdrawn before any message of the same round is sent, so a leader
//! transfer's `MsgTimeoutNow` never overtakes the withdrawal.

use super::Peer;
use crate::config::Config;
use crate::raftstore::apply::queue::ApplyTask;
use crate::raftstore::apply::{Change, Progress};
use crate::raftstore::message::{Effects, Round};
use crate::region::view::RegionView;
use crate::request::region_error;
use std::sync::Arc;
use yadkv_consensus::{Ready, ReadyNumber, Role, RoleChange};
use yadkv_proto::id::{Index, StoreId, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, LogEntry};

impl Peer {
    /// Adds this peer's work to a round, and returns whether it needs another one. The peer must
    /// get no input until the batch is written.
    pub fn round(&mut self, now: Now, store: StoreId, config: &Config, round: &mut Round) -> bool {
        self.publish_term();
        self.prepare_merge(now);
        if !self.queue.is_empty() {
            self.propose_queued(now, config);
        }
        self.register_reads(now.moment);
        self.release_read_index(now.moment);
        if self.may_truncate() {
            self.truncate_log(&mut round.batch);
            // A hibernating peer gets no tick in which to request the rest.
            self.request_flush(now.moment, config, &mut round.effects);
        }
        let Some(mut ready) = self.node.ready(&mut round.batch, now.moment) else {
            round.effects.stats.add(std::mem::take(&mut self.stats));
            self.publish_lease();
            return false;
        };
        if let Some(change) = ready.role.take() {
            self.role_changed(change, now.moment, store, config, &mut round.effects);
        }
        let reads = std::mem::take(&mut ready.reads);
        let lost = std::mem::take(&mut ready.lost_reads);
        self.catch_up.on_reads(&reads, &lost);
        self.confirm_reads(reads, lost, &mut round.effects);
        let committed = std::mem::take(&mut ready.committed);
        self.commit(committed, now.moment, &mut round.effects);
        self.publish_lease();
        self.envelopes(std::mem::take(&mut ready.send_now), &mut round.send_now);
        let snapshots = std::mem::take(&mut ready.snapshots);
        self.send_snapshots(snapshots, now.moment, &mut round.effects);
        if self.node.waits_for_disk(&ready) {
            round.must_sync |= ready.must_sync;
            round.readies.push((self.id(), ready));
        } else {
            let messages = self.node.persisted(ready, now.moment);
            self.publish_lease();
            self.envelopes(messages, &mut round.effects.send);
        }
        round.effects.stats.add(std::mem::take(&mut self.stats));
        self.wants_round(config)
    }

    /// Records that the batch of a round is written, though not yet durable.
    pub fn written(&mut self, ready: Ready) -> ReadyNumber {
        self.node.written(ready)
    }

    /// Records that all rounds up to `number` are durable. Entries that this commits appear in the
    /// next round.
    pub fn synced(&mut self, number: ReadyNumber, now: Now, send: &mut Vec<Envelope>) {
        let messages = self.node.synced(number, now.moment);
        self.publish_lease();
        self.envelopes(messages, send);
    }

    /// Processes the results from apply.
    pub fn entries_applied(&mut self, progress: Progress, now: Moment, effects: &mut Effects) {
        let applied = progress.applied;
        assert!(applied.index >= self.applied.index, "apply never goes back");
        let first_of_term = self.applied.term != applied.term;
        self.applied = applied;
        self.size
            .record_writes(progress.written, progress.deleted, now);
        if !progress.expirations.is_empty() {
            self.view.expirations().absorb(progress.expirations);
        }
        self.unapplied_bytes = self.unapplied_bytes.saturating_sub(progress.consumed);
        self.truncation_applied(progress.truncate, progress.consumed);
        let is_absorbed = |change: &Change| matches!(change, Change::Absorbed(_));
        if let Some(end) = progress.changes.iter().rposition(is_absorbed) {
            return self.on_absorbed(progress.changes, end, effects);
        }
        for change in progress.changes {
            match change {
                Change::Split(done) => self.on_split_applied(done, now, effects),
                Change::ConfChange(done) => self.on_conf_change_applied(done, now, effects),
                change => self.on_merge_applied(change, effects),
            }
        }
        if self.is_removed() {
            return;
        }
        self.view
            .closed_ts()
            .on_applied(applied.index, applied.history.last_stamp);
        self.announce_commit_to_watches(now);
        // This lets Raft accept the next membership change. A merge target may have applied this
        // region's log beyond the local commit index.
        self.node.applied(applied.index.min(self.node.commit()));
        self.clear_applied_split();
        self.clear_applied_merge();
        self.check_applied(progress.check, now, effects);
        self.publish_lease();
        self.serve_confirmed(effects);
        if first_of_term && self.is_leader() {
            self.heartbeat_pd(effects);
        }
    }

    fn commit(&mut self, entries: Vec<LogEntry>, now: Moment, effects: &mut Effects) {
        if entries.is_empty() {
            return;
        }
        let region = self.id();
        let leader = self.leader_hint();
        let error = || region_error::not_leader(region, leader);
        let times = &mut effects.stats.commit_times;
        let on_commit = |proposed| times.push(now.since(proposed));
        let responders = self.proposals.resolve(&entries, error, on_commit);
        self.stats.committed += entries.len() as u64;
        self.submitted = entries
            .last()
            .map_or(self.submitted, |last| Index(last.index));
        let task = ApplyTask::new(self.id(), entries, responders);
        self.unapplied_bytes += task.as_ref().map_or(0, |task| task.bytes() as u64);
        effects.apply.extend(task);
    }

    fn role_changed(
        &mut self,
        change: RoleChange,
        now: Moment,
        store: StoreId,
        config: &Config,
        effects: &mut Effects,
    ) {
        let leader = self.node.leader().map_or(0, |peer| peer.0);
        tracing::info!(
            region = self.id().0,
            peer = self.view.peer().id,
            term = change.term.0,
            leader,
            role = ?change.role,
            "role changed"
        );
        self.view.set_leader(leader);
        self.stats.elections += u64::from(change.role == Role::PreCandidate);
        self.stats.leaders += u64::from(change.role == Role::Leader);
        if change.role == Role::Leader {
            self.view.set_leader_term(change.term);
            self.commit_at_election = self.node.commit();
            self.heartbeat_pd(effects);
            self.report_missed_split(effects);
        } else {
            self.withdraw_lease();
            self.view.set_leader_term(Term(0));
            self.proposals.step_down(now);
            self.abandon_split();
            self.abandon_merge();
            self.abandon_check();
            self.resubmit_leader_reads(store, config);
        }
        if leader != 0 {
            self.unpark(store, config);
            // A new leader proposes the queued writes in the next round, because the node accepts
            // no input until this one is persisted. Other peers redirect them now.
            if !self.is_leader() {
                self.reject_queued();
            }
        }
    }

    // ANCHOR: publish-lease
    /// Publishes or withdraws the read delegate according to the lease.
    pub(super) fn publish_lease(&mut self) {
        let term = self.node.term();
        let applied_own_term = self.applied.term == term;
        if applied_own_term && self.is_leader() && self.published.is_none_or(|(of, _)| of != term) {
            self.view.set_applied_term(term);
        }
        let lease = self.node.lease();
        match lease.filter(|_| applied_own_term && !self.has_merge_committed()) {
            Some(until) if self.published == Some((term, until)) => {}
            Some(_) if self.has_unapplied_split() => {}
            Some(until) => {
                self.view.publish_lease(term, until);
                self.published = Some((term, until));
            }
            None if self.published.is_some() => self.withdraw_lease(),
            None => {}
        }
    }
    // ANCHOR_END: publish-lease

    fn withdraw_lease(&mut self) {
        self.view.withdraw_lease();
        self.published = None;
    }

    /// Installs a new view. Its lease must be published again.
    pub(super) fn replace_view(&mut self, next: RegionView) {
        self.withdraw_lease();
        self.view = Arc::new(next);
    }
}
