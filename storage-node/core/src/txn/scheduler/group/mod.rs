//! Evaluates commands under their latches, as many in one Raft round as wait for the same keys.
//!
//! The holder of the latches takes over the waiters that wait only for it. Each member is evaluated on top of the rows
//! of its predecessors, and the rows of all are proposed as one write. A member that frees a lock is followed by the
//! oldest command that waits for that lock. With a pessimistic lock of A on `k`:
//!
//! ```text
//! member                        it sees           it adds
//! A's 1PC, the latch holder     A's lock          version 21, and the deletion of the lock
//! B's lock request, a waiter    version 21        B's lock
//! C's prewrite, start 15        version 21        nothing, and gets a write conflict
//! D's lock request              B's lock          nothing, and enters the lock wait queue
//! ```
//!
//! C's conflict exists only if the write is applied, so no member is answered before that. If the write fails, all
//! members get its error. Most groups have one member.

mod commit_ts;
mod handover;
mod member;
mod overlay;
mod proposal;

use super::{Evaluated, ReadOnly, Scheduler, TxnCommand, Work};
use crate::mvcc::cache_reader::CacheReader;
use crate::mvcc::{keys, unresolved};
use crate::planted::{self, Planted};
use crate::raftstore::message::Input;
use crate::raftstore::read::{LeaseRead, error_response};
use crate::raftstore::task::WriteTask;
use crate::raw::write;
use crate::region::contended_keys::Contention;
use crate::region::latch::{LatchGuard, LockHandover, LockState};
use crate::region::view::{EvalToken, RegionView};
use crate::request::responder::Caller;
use crate::request::stage::Stage;
use crate::request::{describe, region_error, take_context};
use crate::txn::blocked::blocked;
use crate::txn::commands::WriteResult;
use bytes::Bytes;
use commit_ts::CommitBounds;
use member::{Verdict, can_be_member, may_join};
use overlay::Overlay;
use proposal::{Guards, Member};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::command::Operation;

/// The number of latch waiters that a group takes over, and again that of lock waiters. The others form the next group.
const WAITERS_MAX: usize = 64;
/// The size from which a group's rows admit no further member, unless half a Raft entry is less.
const BYTES_MAX: usize = 1 << 20;

/// The commands that are evaluated under one set of latches.
pub struct Group {
    view: Arc<RegionView>,
    scheduler: Arc<dyn Scheduler>,
    token: EvalToken,
    lease: Option<LeaseRead>,
    /// The arrival of the first command.
    arrived: Moment,
    /// The commands that are not evaluated yet.
    pending: VecDeque<Box<TxnCommand>>,
    members: Vec<Member>,
    overlay: Overlay,
    bytes: usize,
    /// The number of lock waiters that may still join.
    lock_waiters_left: usize,
    /// The locks that the members have changed, and the keys whose wake-up they have used.
    locks: BTreeMap<Bytes, LockState>,
    /// Declared before the latches, so that the in-memory locks are dropped first.
    bounds: CommitBounds,
    /// `None` for a command without keys.
    latches: Option<LatchGuard>,
}

impl Group {
    /// The size of the block that PD is asked for, which has a timestamp for every member.
    pub const TIMESTAMPS: u32 = 2 * WAITERS_MAX as u32 + 1;

    /// Returns an empty group for the region of `first`. Call this before reading the engine, because the group may
    /// turn out to be a read.
    pub(super) fn new(first: &TxnCommand, token: EvalToken, latches: Option<LatchGuard>) -> Self {
        Self {
            view: first.view.clone(),
            scheduler: first.scheduler.clone(),
            token,
            lease: LeaseRead::begin(first.view.clone()),
            arrived: first.arrival.at,
            pending: VecDeque::new(),
            members: Vec::new(),
            overlay: Overlay::default(),
            bytes: 0,
            lock_waiters_left: 0,
            locks: BTreeMap::new(),
            bounds: CommitBounds::default(),
            latches,
        }
    }

    /// Adds the holder of the latches, and the waiters that can follow it.
    pub(super) fn gather(&mut self, holder: Box<TxnCommand>) {
        let is_open = can_be_member(&holder.request);
        self.pending.push_back(holder);
        if let Some(latches) = self.latches.as_mut().filter(|_| is_open) {
            for follower in latches.take_followers(WAITERS_MAX, may_join) {
                follower.note_latch_wait();
                if follower.is_abandoned() {
                    self.use_wake_up(&follower);
                    follower.responder.reject(region_error::too_late());
                    continue;
                }
                follower.responder.enter(Stage::Disk);
                self.pending.push_back(follower);
            }
            self.lock_waiters_left = WAITERS_MAX;
        }
    }

    /// Records the stage of all its commands.
    pub(super) fn enter(&self, stage: Stage) {
        let pending = self.pending.iter().map(|command| &command.responder);
        let members = self.members.iter().map(|member| &member.responder);
        for responder in pending.chain(members) {
            responder.enter(stage);
        }
    }

    /// Evaluates the pending commands. May block on disk I/O.
    pub fn evaluate(mut self: Box<Self>, engine: &dyn Engine) -> Evaluated {
        // A group that has waited for PD reads the engine anew. Its keys are unchanged only under the same token.
        if self.view.eval_token() != Some(self.token) {
            self.reject(&region_error::stale_command());
            return Evaluated::Done;
        }
        let snapshot = engine.snapshot();
        while let Some(mut command) = self.pending.pop_front() {
            match self.evaluate_one(&mut command, &*snapshot, engine) {
                Verdict::Result(result) => self.add(command, result),
                Verdict::Failed(response) => self.fail(*command, response),
                Verdict::Error(error) => {
                    let response = error_response(command.responder.kind(), error);
                    self.fail(*command, response);
                }
                Verdict::NeedsTimestamps => {
                    self.pending.push_front(command);
                    self.bounds.suspend();
                    self.enter(Stage::Pd);
                    let scheduler = self.scheduler.clone();
                    scheduler.schedule(Work::Timestamps(self));
                    return Evaluated::Done;
                }
            }
            self.admit_lock_waiter();
        }
        self.finish()
    }

    /// Evaluates one command from the cache alone. On a miss, returns it with its latches.
    pub(super) fn evaluate_cached(
        mut self,
        mut command: Box<TxnCommand>,
        engine: &dyn Engine,
    ) -> Result<Evaluated, Box<TxnCommand>> {
        let quota = command.responder.caller().and_then(Caller::growth_limit);
        // The quota of a closed keyspace reads more rows, which this thread may not wait for.
        if !quota.is_some_and(|quota| quota.is_closed()) {
            let cache = CacheReader::new(engine);
            match self.evaluate_one(&mut command, &cache, engine) {
                _ if cache.has_missed() => {}
                Verdict::Result(result) => {
                    self.add(command, result);
                    return Ok(self.finish());
                }
                Verdict::Failed(response) => {
                    self.fail(*command, response);
                    return Ok(self.finish());
                }
                // The cache is no snapshot, so what looks like corruption may be a row that it lacks. Only the
                // evaluation on a snapshot reports an error.
                Verdict::Error(_) | Verdict::NeedsTimestamps => {}
            }
        }
        if let Some(latches) = self.latches.take() {
            command.hold(latches);
        }
        Err(command)
    }

    /// Answers a command without keys that has found nothing to do.
    pub(super) fn finish_unchanged(
        mut self,
        command: TxnCommand,
        response: StoreResponse,
    ) -> Evaluated {
        self.keep(command, response);
        self.finish()
    }

    /// Continues after [`Work::Timestamps`], with the last timestamp of the block. Without one, the blind writes
    /// that need it get a write conflict.
    pub fn resume(mut self: Box<Self>, issued: Option<Ts>) {
        self.bounds.resume(issued.unwrap_or(Ts::ZERO));
        let scheduler = self.scheduler.clone();
        scheduler.schedule(Work::Group(self));
    }

    /// Rejects all commands. None has been proposed.
    pub(super) fn reject(mut self: Box<Self>, error: &errorpb::Error) {
        for command in std::mem::take(&mut self.pending) {
            self.use_wake_up(&command);
            command.responder.reject(error.clone());
        }
        for member in std::mem::take(&mut self.members) {
            member.responder.reject(error.clone());
        }
    }

    /// Makes the command a member, or lets it wait for a lock.
    fn add(&mut self, mut command: Box<TxnCommand>, result: WriteResult) {
        assert!(
            result.rows.is_empty() || self.latches.is_some(),
            "rows are computed under their latches"
        );
        let bytes = write::rows_bytes(&result.rows);
        let bytes_max = BYTES_MAX.min(command.arrival.entry_bytes_max / 2);
        // A command that does not fit into a Raft entry must not take others with it.
        let is_first = self.members.is_empty();
        if !is_first && self.bytes + bytes > bytes_max {
            self.bounds.leave(false);
            command.is_oversized = true;
            return command.schedule();
        }
        self.bounds.leave(!result.rows.is_empty());
        self.use_wake_up(&command);
        let context = describe(&command.request).map(|(_, context)| context);
        unresolved::queue_async_commit_locks(&self.view, context, &result.response);
        self.view.defer_locks(&result.deferred);
        if result.rows.is_empty() {
            record_refusal(&command, &result.response);
            let kind = command.responder.kind();
            if let Some(blocked) = blocked(&command.request, kind, &result, command.arrival.pd_ms) {
                return self.wait(command, blocked);
            }
            if planted::is(Planted::GroupAnswersEarly) && !self.overlay.is_empty() {
                return command.responder.respond(result.response);
            }
        }
        self.track_locks(&command.request, &result.rows);
        self.bytes += bytes;
        self.overlay.append(result.rows);
        self.keep(*command, result.response);
    }

    fn fail(&mut self, command: TxnCommand, response: StoreResponse) {
        self.bounds.leave(false);
        self.use_wake_up(&command);
        if self.overlay.is_empty() {
            command.responder.respond(response);
        } else {
            // The cause may be a row that is never applied.
            self.keep(command, response);
        }
    }

    fn keep(&mut self, command: TxnCommand, response: StoreResponse) {
        self.members.push(Member {
            request: command.request,
            responder: command.responder,
            response,
        });
    }

    /// Turns the members into a proposal or a read-only result.
    fn finish(mut self) -> Evaluated {
        let Some(first) = self.members.first_mut() else {
            return Evaluated::Done;
        };
        let transact = proposal::transact(first, self.overlay.into_rows());
        let context = take_context(&mut first.request).unwrap_or_default();
        let has_written = !transact.rows.is_empty() || transact.end.is_some();
        let mut guards = Guards {
            memory_locks: self.bounds.into_locks(),
            latches: self.latches,
        };
        if let Some(latches) = &mut guards.latches {
            latches.on_applied = LockHandover {
                locks: self.locks,
                has_written,
            };
        }
        if planted::is(Planted::MemoryLocksDroppedEarly) {
            guards.memory_locks.clear();
        }
        if planted::is(Planted::LatchFreedEarly) {
            guards.latches = None;
        }
        let operation = Operation::Transact(transact);
        let write = WriteTask {
            context,
            bytes: write::bytes(&operation),
            operation,
            responder: proposal::responder(self.members, guards),
            arrived: self.arrived,
            token: Some(self.token),
        };
        if has_written {
            write.responder.enter(Stage::Queue);
            return Evaluated::Send(self.view.id(), Input::Write(write));
        }
        Evaluated::ReadOnly(Box::new(ReadOnly {
            lease: self.lease,
            write,
        }))
    }
}

/// Counts a prewrite or lock request that has met a lock or a newer commit.
fn record_refusal(command: &TxnCommand, response: &StoreResponse) {
    let error = match response {
        StoreResponse::KvPrewrite(response) => response.errors.first(),
        StoreResponse::KvPessimisticLock(response) => response.errors.first(),
        _ => None,
    };
    let Some(error) = error else {
        return;
    };
    let (key, kind) = match (&error.locked, &error.conflict) {
        (Some(lock), _) => (&lock.key, Contention::Locked),
        (None, Some(conflict)) => (&conflict.key, Contention::Conflict),
        (None, None) => return,
    };
    let context = describe(&command.request).map(|(_, context)| context);
    if let Ok(key) = keys::stored(context, key) {
        command
            .view
            .record_contention(&key, kind, command.arrival.at);
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = self.members.len() + self.pending.len();
        write!(formatter, "Group({commands} commands)")
    }
}
