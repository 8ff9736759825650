//! Validates client requests, and passes each to the part of the peer in which it waits.

use super::Peer;
use super::park::ParkedRequest;
use crate::config::Config;
use crate::raftstore::task::{CheckTask, ReadTask, WriteTask};
use crate::region::view::check_store;
use crate::request::responder::Responder;
use crate::request::stage::Stage;
use crate::request::{describe, region_error};
use yadkv_proto::errorpb;
use yadkv_proto::id::StoreId;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::time::{Moment, Now};

impl Peer {
    /// Validates and queues a write.
    pub fn write(&mut self, task: WriteTask, store: StoreId, config: &Config) {
        match self.check_context(&task.context, store) {
            // Do not park an evaluated command: its retry must be evaluated again.
            Err(error) if task.token.is_some() => return task.responder.reject(error),
            Err(error) => return self.reject_or_park_write(task, error, config),
            Ok(()) => {}
        }
        self.writes
            .enqueue(&self.core, &mut self.load, task, config);
    }

    /// Validates and queues a read.
    pub fn read(&mut self, task: ReadTask, store: StoreId, config: &Config) {
        let checked = match describe(&task.request) {
            Some((_, context)) => self.check_context(context, store),
            None => return task.responder.reject(region_error::region_not_found(0)),
        };
        match checked {
            Err(error) => self.reject_or_park_read(task, error, config),
            Ok(()) => self.reads.push(task, config),
        }
    }

    /// Starts a check on request.
    pub fn check_replicas(&mut self, task: CheckTask, store: StoreId, now: Now) {
        match self.check_context(&task.context, store) {
            Ok(()) if self.checks.is_comparing() || self.holds_writes() => {
                let reason = "a consistency check, split or merge is in progress";
                task.responder.reject(region_error::busy(reason));
            }
            Ok(()) => self
                .checks
                .propose(&mut self.core, Some(task.responder), now),
            Err(error) => task.responder.reject(error),
        }
    }

    /// Validates a request context in the protocol's order: peer, leader, term, epoch.
    pub(super) fn check_context(
        &self,
        context: &Context,
        store: StoreId,
    ) -> Result<(), errorpb::Error> {
        check_store(store, context)?;
        let requested = context.peer.as_ref().map_or(0, |peer| peer.id);
        if requested != self.core.view.peer().id {
            return Err(region_error::mismatch_peer(
                requested,
                self.core.view.peer().id,
            ));
        }
        if !self.is_leader() && !context.replica_read {
            return Err(self.core.not_leader());
        }
        if context.term != 0 && self.core.node.term().0 > context.term.saturating_add(1) {
            return Err(region_error::stale_command());
        }
        self.core.view.check(store, context)?;
        // The target may already accept writes to these keys. They are not in this log, so not even ReadIndex would
        // make a read safe.
        self.merge.merging_error(&self.core).map_or(Ok(()), Err)
    }

    fn reject_or_park_write(&mut self, task: WriteTask, error: errorpb::Error, config: &Config) {
        if self.parked.accepts(&self.core, &error, config) {
            task.responder.enter(Stage::Election);
            self.parked.push(ParkedRequest::Write(task));
        } else {
            self.reject_or_delay(task.responder, error, config);
        }
    }

    fn reject_or_park_read(&mut self, task: ReadTask, error: errorpb::Error, config: &Config) {
        if self.parked.accepts(&self.core, &error, config) {
            task.responder.enter(Stage::Election);
            self.parked.push(ParkedRequest::Read(task));
        } else {
            self.reject_or_delay(task.responder, error, config);
        }
    }

    /// Rejects a request. After a split, the error is delayed until PD knows the new regions.
    fn reject_or_delay(&mut self, responder: Responder, error: errorpb::Error, config: &Config) {
        if let Some((responder, error)) = self.splitting.delay_rejection(responder, error, config) {
            responder.reject(error);
        }
    }

    /// Resubmits the parked requests once a leader is known.
    pub(super) fn unpark(&mut self, store: StoreId, config: &Config) {
        for request in self.parked.take_all() {
            // Each request is validated again, because the epoch or the leader may have changed while it was
            // parked.
            match request {
                ParkedRequest::Write(task) => self.write(task, store, config),
                ParkedRequest::Read(task) => self.read(task, store, config),
            }
        }
    }

    pub(super) fn expire_parked(&mut self, now: Moment, config: &Config) {
        while let Some(request) = self.parked.pop_expired(now, config) {
            let error = self
                .merge
                .merging_error(&self.core)
                .unwrap_or_else(|| self.core.not_leader());
            request.reject(error);
        }
    }

    /// Resubmits all reads except replica reads after the leader steps down.
    pub(super) fn resubmit_leader_reads(&mut self, store: StoreId, config: &Config) {
        for task in self.reads.take_leader_reads() {
            self.read(task, store, config);
        }
    }

    /// Proposes the queued writes, unless they must wait or go to another leader.
    pub(super) fn propose_queued(&mut self, now: Now, config: &Config) {
        if !self.is_leader() {
            self.writes.reject_queued(&self.core);
        } else if self.may_propose(config) {
            self.writes.propose(&mut self.core, now, config);
        }
    }

    /// Returns false while apply is far behind, or during a split or merge.
    pub(super) fn may_propose(&self, config: &Config) -> bool {
        self.core.unapplied_bytes < config.unapplied_bytes_max && !self.holds_writes()
    }
}
