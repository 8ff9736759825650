//! Handles Raft's `Ready`, in two steps around the log write.
//!
//! [`Peer::round`] adds entries and hard state to the worker's batch, and emits the messages and
//! committed entries that do not depend on it. [`Peer::synced`] releases the other messages,
//! possibly some rounds later. A peer with nothing to persist does not wait for the disk.
//!
//! The read delegate is withdrawn before any message of the same round is sent, so a leader
//! transfer's `MsgTimeoutNow` never overtakes the withdrawal.

use super::Peer;
use crate::apply::queue::ApplyTask;
use crate::apply::{Change, Progress};
use crate::config::Config;
use crate::message::{Effects, RegionRound, Round};
use crate::refusal;
use crate::thrift::Thrift;
use crate::view::RegionView;
use std::sync::Arc;
use yadkv_consensus::{Role, RoleChange, RoundNumber};
use yadkv_proto::id::{Index, StoreId, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, LogEntry};

impl Peer {
    /// Adds this peer's work to a round, and returns whether it needs another one. The peer must
    /// get no input until the batch is written.
    pub fn round(
        &mut self,
        now: Now,
        store: StoreId,
        config: &Config,
        thrift: &Thrift,
        round: &mut Round,
    ) -> bool {
        self.prepare_merge(now);
        if !self.queue.is_empty() {
            let slowest = thrift.slowest(self.view.region(), self.node.config().peer);
            self.propose_queued(now, config, slowest);
        }
        self.register_reads(now.moment);
        self.let_go(now.moment);
        self.truncate_log(&mut round.batch);
        let Some(mut ready) = self.node.ready(&mut round.batch, now.moment) else {
            round.effects.tally.add(std::mem::take(&mut self.tally));
            self.publish_lease();
            return false;
        };
        if let Some(change) = ready.role.take() {
            self.role_changed(change, now.moment, store, config, &mut round.effects);
        }
        let reads = std::mem::take(&mut ready.reads);
        let lost = std::mem::take(&mut ready.lost_reads);
        self.confirm_reads(reads, lost, &mut round.effects);
        let committed = std::mem::take(&mut ready.committed);
        self.commit(committed, now.moment, &mut round.effects);
        self.publish_lease();
        self.envelopes(std::mem::take(&mut ready.send_now), &mut round.send_now);
        let snapshots = std::mem::take(&mut ready.snapshots);
        self.send_snapshots(snapshots, now.moment, &mut round.effects);
        if self.node.waits_for_disk(&ready) {
            round.must_sync |= ready.must_sync;
            round.unsynced.push(RegionRound {
                region: self.id(),
                node: self.node.life(),
                number: self.node.written(ready),
            });
        } else {
            let messages = self.node.persisted(ready, now.moment);
            self.publish_lease();
            self.envelopes(messages, &mut round.effects.send);
        }
        round.effects.tally.add(std::mem::take(&mut self.tally));
        self.wants_round(config)
    }

    /// Records that all rounds up to `number` are durable. Entries that this commits appear in the
    /// next round.
    pub fn synced(&mut self, number: RoundNumber, now: Now, send: &mut Vec<Envelope>) {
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
        self.size.changed(progress.written, progress.deleted, now);
        self.unapplied_bytes = self.unapplied_bytes.saturating_sub(progress.consumed);
        self.truncation_applied(progress.truncate, progress.consumed);
        let taken_in = |change: &Change| matches!(change, Change::TakenIn(_));
        if let Some(end) = progress.changes.iter().rposition(taken_in) {
            return self.taken_in(progress.changes, end, effects);
        }
        for change in progress.changes {
            match change {
                Change::Split(done) => self.split_done(done, now, effects),
                Change::Members(done) => self.members_done(done, now, effects),
                change => self.merge_done(change, effects),
            }
        }
        if self.is_over() {
            return;
        }
        // This lets Raft accept the next membership change. A merge target may have applied this
        // region's log beyond the local commit index.
        self.node.applied(applied.index.min(self.node.commit()));
        self.splits_applied();
        self.merges_applied();
        self.check_applied(progress.check, now, effects);
        self.publish_lease();
        self.serve_confirmed(effects);
        if first_of_term && self.is_leader() {
            self.report(effects);
        }
    }

    fn commit(&mut self, entries: Vec<LogEntry>, now: Moment, effects: &mut Effects) {
        if entries.is_empty() {
            return;
        }
        let (region, leader) = (self.id(), self.leader_hint());
        let error = || refusal::not_leader(region, leader);
        let times = &mut effects.tally.commit_times;
        let took = |proposed| times.push(now.since(proposed));
        let responders = self.proposals.resolve(&entries, error, took);
        self.tally.committed += entries.len() as u64;
        self.handed = entries.last().map_or(self.handed, |last| Index(last.index));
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
        self.tally.elections += u64::from(change.role == Role::PreCandidate);
        self.tally.leaders += u64::from(change.role == Role::Leader);
        if change.role == Role::Leader {
            self.view.set_office(change.term);
            self.inherited = self.node.commit();
            self.report(effects);
            self.tell_split(effects);
        } else {
            self.withdraw();
            self.view.set_office(Term(0));
            self.proposals.step_down(now);
            self.abandon_split();
            self.abandon_merge();
            self.abandon_check();
            self.return_reads(store, config);
        }
        if leader != 0 {
            self.unpark(store, config);
            // A new leader proposes the queued writes in the next round, because the node accepts
            // no input until this one is persisted. Other peers redirect them now.
            if !self.is_leader() {
                self.refuse_queued();
            }
        }
    }

    // ANCHOR: publish-lease
    /// Publishes or withdraws the read delegate according to the lease.
    pub(super) fn publish_lease(&mut self) {
        let term = self.node.term();
        let applied_own_term = self.applied.term == term;
        if applied_own_term && self.is_leader() && self.published.is_none_or(|(of, _)| of != term) {
            self.view.set_ready(term);
        }
        let lease = self.node.lease();
        match lease.filter(|_| applied_own_term && !self.has_merge_committed()) {
            Some(until) if self.published == Some((term, until)) => {}
            Some(_) if self.has_unapplied_split() => {}
            Some(until) => {
                self.view.publish(term, until);
                self.published = Some((term, until));
            }
            None if self.published.is_some() => self.withdraw(),
            None => {}
        }
    }
    // ANCHOR_END: publish-lease

    fn withdraw(&mut self) {
        self.view.withdraw();
        self.published = None;
    }

    /// Installs a new view. Its lease must be published again.
    pub(super) fn replace_view(&mut self, next: RegionView) {
        self.withdraw();
        self.view = Arc::new(next);
    }
}
