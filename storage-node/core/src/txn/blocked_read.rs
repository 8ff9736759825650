//! Lets a point read wait briefly for a lock that is about to go.
//!
//! The read keeps nothing from its first evaluation. When it is woken or its wait ends, it starts again with the
//! lease, the in-memory locks and the engine. Only the leader learns of a lock's release, so a stale read never waits.

use super::blocked::{BRIEF_WAIT, edge, ends_soon};
use super::scheduler::{Scheduler, Work};
use crate::mvcc::key_reader::KeyReader;
use crate::mvcc::reader;
use crate::planted::{self, Planted};
use crate::raftstore::task::ReadTask;
use crate::region::contended_keys::Contention;
use crate::region::lock_wait::{LockWaitEntry, LockWaiter, WaitKind};
use crate::region::view::RegionView;
use crate::request::describe;
use crate::request::stage::Stage;
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::key_error;
use yadkv_proto::kvrpcpb::{KeyError, LockInfo};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// A larger batch is answered at once, because its client repeats only the locked keys.
const BATCH_KEYS_MAX: usize = 16;

/// The leader that has served a read, and its clocks after the read.
pub(crate) struct Leader<'a> {
    pub(crate) view: &'a RegionView,
    pub(crate) engine: &'a dyn Engine,
    pub(crate) scheduler: &'a Arc<dyn Scheduler>,
    pub(crate) now: Moment,
    /// The estimate of PD's clock.
    pub(crate) pd_ms: u64,
}

impl Leader<'_> {
    /// Sends the response, or queues the read if it reports a lock that is worth waiting for.
    pub(crate) fn respond_or_wait(&self, mut task: ReadTask, response: StoreResponse) {
        let Some(lock) = first_lock(&response) else {
            return task.responder.respond(response);
        };
        let context = describe(&task.request).map(|(_, context)| context);
        let Some(wait) = edge(context, Ts::ZERO, &lock) else {
            return task.responder.respond(response);
        };
        let key = wait.key.clone();
        self.view
            .record_contention(&key, Contention::Locked, self.now);
        let until = task.arrived.after(BRIEF_WAIT);
        if self.now >= until || !may_wait(&task.request) || !ends_soon(&lock, self.pd_ms) {
            return task.responder.respond(response);
        }
        let read_ts = reader::read_ts(&task.request);
        let is_locked_in_memory =
            || read_ts.is_some_and(|ts| self.view.concurrency_manager().blocks_key(&key, ts));
        let kind = if is_locked_in_memory() {
            WaitKind::ReadOfMemoryLock
        } else {
            WaitKind::ReadOfStoredLock
        };
        if planted::is(Planted::WokenReadSkipsLock)
            && let StoreRequest::KvGet(get) = &mut task.request
            && let Some(context) = &mut get.context
        {
            context.resolved_locks.push(lock.lock_version);
        }
        task.responder.enter_at(Stage::Lock, self.now);
        let entry = LockWaitEntry {
            wait,
            kind,
            since: task.arrived,
            until,
            tenant: None,
            waiter: Box::new(BlockedRead {
                task: Box::new(task),
                scheduler: self.scheduler.clone(),
            }),
        };
        if let Some(rejected) = self.view.latches().wait(entry) {
            return respond_to(rejected, response);
        }
        self.view.mark_contended();
        // The lock may have gone, or the queue may have been drained, before the read entered it.
        let is_locked = if kind == WaitKind::ReadOfMemoryLock {
            is_locked_in_memory()
        } else {
            self.is_stored(&key, &lock)
        };
        if !is_locked || self.view.eval_token().is_none() {
            self.view.latches().wake_reads(&key);
        }
    }

    fn is_stored(&self, key: &[u8], lock: &LockInfo) -> bool {
        let stored = KeyReader::new(&*self.engine.snapshot(), key).lock();
        // The repeated read reports an error.
        matches!(stored, Ok(Some(stored)) if stored.start_ts == lock.lock_version)
    }
}

/// Answers a read for which the queue has no room.
fn respond_to(entry: LockWaitEntry, response: StoreResponse) {
    let waiter: Box<dyn std::any::Any> = entry.waiter;
    if let Ok(read) = waiter.downcast::<BlockedRead>() {
        read.task.responder.respond(response);
    }
}

fn first_lock(response: &StoreResponse) -> Option<Box<LockInfo>> {
    let mut first = None;
    key_error::visit(response, &mut |error| {
        if first.is_none() {
            first.clone_from(&error.locked);
        }
    });
    first
}

fn may_wait(request: &StoreRequest) -> bool {
    let context = match request {
        StoreRequest::KvGet(get) => &get.context,
        StoreRequest::KvBatchGet(get) if get.keys.len() <= BATCH_KEYS_MAX => &get.context,
        _ => return false,
    };
    // A serializable transaction validates its reads past its own locks. Two of them may read each other's keys, and
    // one must learn at once that it has to yield.
    context
        .as_ref()
        .is_none_or(|context| context.resolved_locks.is_empty())
}

struct BlockedRead {
    task: Box<ReadTask>,
    scheduler: Arc<dyn Scheduler>,
}

impl LockWaiter for BlockedRead {
    fn wake(self: Box<Self>) {
        self.scheduler.schedule(Work::Read(self.task));
    }

    fn time_out(self: Box<Self>) {
        self.wake();
    }

    fn fail(self: Box<Self>, _: KeyError) {
        self.wake();
    }

    fn is_wanted(&self) -> bool {
        self.task.responder.is_awaited()
    }
}
