//! Handles Raft's `Ready`, in two steps around the log write.
//!
//! [`Peer::round`] adds entries and hard state to the worker's batch, and emits the messages and
//! committed entries that do not depend on it. [`Peer::synced`] releases the other messages,
//! possibly some rounds later. A peer with nothing to persist does not wait for the disk.
//!
//! The read delegate is withdrawn before any message of the same round is sent, so a leader
//! transfer's `MsgTimeoutNow` never overtakes the withdrawal.

use super::Peer;
use super::lease::LeaseLimit;
use crate::closed_ts::round::floor_for;
use crate::config::Config;
use crate::raftstore::apply::queue::ApplyTask;
use crate::raftstore::apply::{Change, Progress};
use crate::raftstore::message::{Effects, Round};
use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::stage::Stage;
use std::sync::Arc;
use yadkv_consensus::{
    FIRST_INDEX, Ready, ReadyNumber, Role, RoleChange, is_read_index, is_vote_request,
};
use yadkv_proto::id::{Index, PeerId, StoreId, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, LogEntry, RaftMessage};

impl Peer {
    /// Adds this peer's work to a round, and returns whether it needs another one. The peer must
    /// get no input until the batch is written.
    pub fn round(&mut self, now: Now, store: StoreId, config: &Config, round: &mut Round) -> bool {
        // Other workers confirm closing rounds by the published term, so it must rise before a vote leaves.
        self.core.publish_term();
        self.merge.prepare(&mut self.core, now);
        self.writes.in_flight.prune(&self.core);
        if !self.writes.queue.is_empty() {
            self.propose_queued(now, config);
        }
        self.reads.register(&mut self.core, now.moment);
        self.reads.release_read_index(&mut self.core, now.moment);
        if self.compaction.may_truncate(&self.core) {
            self.compaction
                .truncate_log(&mut self.core, &mut round.batch);
            // A hibernating peer gets no tick in which to request the rest.
            self.compaction
                .request_flush(&self.core, now.moment, config, &mut round.effects);
        }
        let Some(mut ready) = self.core.node.ready(&mut round.batch, now.moment) else {
            round
                .effects
                .stats
                .add(std::mem::take(&mut self.core.stats));
            self.publish_lease();
            return false;
        };
        // A deposed leader must stop its readers before the next leader's entries reach apply.
        if let Some(change) = ready.role.take() {
            self.role_changed(change, now.moment, store, config, &mut round.effects);
        }
        let reads = std::mem::take(&mut ready.reads);
        let lost = std::mem::take(&mut ready.lost_reads);
        self.catch_up.on_reads(&reads, &lost);
        self.reads
            .confirm(&self.core, reads, lost, &mut round.effects);
        let committed = std::mem::take(&mut ready.committed);
        self.commit(committed, now.moment, &mut round.effects);
        // These messages can tell the followers that a `PrepareMerge` is committed, so the lease is withdrawn
        // first.
        self.publish_lease();
        self.envelopes(std::mem::take(&mut ready.send_now), &mut round.send_now);
        let snapshots = std::mem::take(&mut ready.snapshots);
        self.snapshots
            .send(&self.core, snapshots, now.moment, &mut round.effects);
        if self.core.node.waits_for_disk(&ready) {
            round.must_sync |= ready.must_sync;
            round.readies.push((self.id(), ready));
        } else {
            let messages = self.core.node.persisted(ready, now.moment);
            self.publish_lease();
            self.envelopes(messages, &mut round.effects.send);
        }
        round
            .effects
            .stats
            .add(std::mem::take(&mut self.core.stats));
        self.wants_round(config)
    }

    /// Records that the batch of a round is written, though not yet durable.
    pub fn written(&mut self, ready: Ready) -> ReadyNumber {
        self.core.node.written(ready)
    }

    /// Records that all rounds up to `number` are durable. Entries that this commits appear in the
    /// next round.
    pub fn synced(&mut self, number: ReadyNumber, now: Now, send: &mut Vec<Envelope>) {
        let messages = self.core.node.synced(number, now.moment);
        self.writes
            .proposals
            .on_synced(self.core.node.durable(), now.moment);
        // The leader's own sync can complete the quorum of a `PrepareMerge`, which ends the lease.
        self.publish_lease();
        self.envelopes(messages, send);
    }

    /// Processes the results from apply.
    pub fn entries_applied(&mut self, progress: Progress, now: Moment, effects: &mut Effects) {
        let applied = progress.applied;
        assert!(
            applied.index >= self.core.applied.index,
            "apply never goes back"
        );
        let first_of_term = self.core.applied.term != applied.term;
        self.core.applied = applied;
        self.size
            .record_writes(progress.written, progress.deleted, now);
        if !progress.expirations.is_empty() {
            self.core.view.expirations().absorb(progress.expirations);
        }
        self.core.unapplied_bytes = self.core.unapplied_bytes.saturating_sub(progress.consumed);
        self.compaction
            .on_applied(&self.core, progress.truncate, progress.consumed);
        let is_absorbed = |change: &Change| matches!(change, Change::Absorbed(_));
        if let Some(end) = progress.changes.iter().rposition(is_absorbed) {
            // The keys belong to the target now, so this peer must not go on to publish a lease or to serve reads.
            return self.merge.on_absorbed(progress.changes, end, effects);
        }
        for change in progress.changes {
            match change {
                Change::Split(done) => self.on_split_applied(done, now, effects),
                Change::ConfChange(done) => self.on_conf_change_applied(done, now, effects),
                change => self.on_merge_applied(change, effects),
            }
        }
        // Apply has deleted the data, so no waiting read may be served. The worker destroys the peer next.
        if self.is_removed() {
            return;
        }
        // This must follow the changes of the view. On the view from before a split, the last stamp would also
        // vouch for keys that the new regions now write with their own stamps.
        self.core
            .view
            .closed_ts()
            .on_applied(applied.index, applied.history.last_stamp);
        self.recording
            .announce_commit_to_watches(&mut self.core, now);
        // This lets Raft accept the next membership change. A merge target may have applied this
        // region's log beyond the local commit index.
        self.core
            .node
            .applied(applied.index.min(self.core.node.commit()));
        // A split or merge that has taken effect was handled above. Clearing its proposal earlier would report a
        // successful split as rejected.
        self.splitting.clear_applied(&self.core);
        self.merge.clear_applied(&self.core);
        self.checks
            .on_applied(&mut self.core, progress.check, now, effects);
        self.publish_lease();
        // The view is current by now, so a read whose index follows a split or merge fails its version check.
        self.reads.serve_confirmed(&self.core, effects);
        if first_of_term && self.is_leader() {
            self.heartbeat_pd(effects);
        }
    }

    fn commit(&mut self, entries: Vec<LogEntry>, now: Moment, effects: &mut Effects) {
        if entries.is_empty() {
            return;
        }
        let region = self.id();
        let leader = self.core.leader_hint();
        let error = || region_error::not_leader(region, leader);
        let times = &mut effects.stats.commit_times;
        let on_commit = |proposed| times.push(now.since(proposed));
        let responders = self.writes.proposals.resolve(&entries, error, on_commit);
        for responder in responders.iter().flat_map(|callers| &callers.responders) {
            responder.enter_at(Stage::Apply, now);
        }
        self.core.stats.committed += entries.len() as u64;
        self.core.submitted = entries
            .last()
            .map_or(self.core.submitted, |last| Index(last.index));
        let task = ApplyTask::new(self.id(), entries, responders);
        self.core.unapplied_bytes += task.as_ref().map_or(0, |task| task.bytes() as u64);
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
        let leader = self.core.node.leader().map_or(0, |peer| peer.0);
        tracing::info!(
            region = self.id().0,
            peer = self.core.view.peer().id,
            term = change.term.0,
            leader,
            role = ?change.role,
            "role changed"
        );
        self.core.view.raft().set_leader(leader);
        self.core.stats.elections += u64::from(change.role == Role::PreCandidate);
        self.core.stats.leaders += u64::from(change.role == Role::Leader);
        if change.role == Role::Leader {
            self.core.view.set_leader_term(change.term);
            self.snapshots.on_elected(self.core.node.commit());
            self.heartbeat_pd(effects);
            self.splitting.report_missed_split(&self.core, effects);
        } else {
            self.lease.withdraw(&self.core);
            self.core.view.set_leader_term(Term(0));
            self.writes.proposals.step_down(now);
            self.splitting.abandon(&self.core);
            self.merge.abandon();
            self.checks.abandon(&self.core);
            self.resubmit_leader_reads(store, config);
        }
        if leader != 0 {
            self.unpark(store, config);
            // A new leader proposes the queued writes in the next round, because the node accepts
            // no input until this one is persisted. Other peers redirect them now.
            if !self.is_leader() {
                self.writes.reject_queued(&self.core);
            }
        }
    }

    pub(super) fn publish_lease(&mut self) {
        let limit = if self.merge.is_prepare_committed(&self.core) {
            LeaseLimit::Withdraw
        } else if self.splitting.is_committed(&self.core) {
            LeaseLimit::DoNotRenew
        } else {
            LeaseLimit::None
        };
        self.lease.publish(&self.core, limit);
    }

    /// Installs a new view. Its lease must be published again.
    pub(super) fn replace_view(&mut self, next: RegionView) {
        self.lease.withdraw(&self.core);
        self.core.view = Arc::new(next);
    }

    fn envelopes(&self, messages: Vec<RaftMessage>, out: &mut Vec<Envelope>) {
        let region = self.core.view.region();
        for message in messages {
            // A peer that is neither a member nor a recent sender has no known store. Raft tolerates the lost
            // message.
            let Some(to) = self.contacts.address(&self.core, message.to) else {
                continue;
            };
            // A store that has no replica yet needs the descriptor.
            let elects = is_vote_request(&message) && self.core.node.commit() <= FIRST_INDEX;
            let may_be_missing = elects || self.core.node.is_progress_unknown(PeerId(to.id));
            out.push(Envelope {
                region_id: region.id,
                from: Some(*self.core.view.peer()),
                to: Some(to),
                epoch: region.region_epoch,
                reads_at: if is_read_index(&message) {
                    self.reads.read_ts.0
                } else {
                    0
                },
                // The floor is read after the term was published. A concurrent closing round therefore either finds
                // the new term and gets no confirmation, or has its timestamp in this vote.
                floor: floor_for(&message, &self.core.stamps).0,
                message: Some(message),
                region: may_be_missing.then(|| Box::new(region.clone())),
                merged: if may_be_missing {
                    self.core.view.merged().to_vec()
                } else {
                    Vec::new()
                },
                ..Envelope::default()
            });
        }
    }
}
