//! What a group does with the lock wait queue: it adds its blocked commands, takes the waiters of the locks that it
//! frees, and records which waiters the release of its latches must wake.

use super::Group;
use super::member::may_join;
use crate::planted::{self, Planted};
use crate::region::latch::{LatchGuard, LockState};
use crate::region::lock_wait::LockWaitEntry;
use crate::request::stage::Stage;
use crate::txn::blocked::Blocked;
use crate::txn::commands;
use crate::txn::scheduler::TxnCommand;
use bytes::Bytes;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{TransactFamily, TransactRow};

impl Group {
    /// Only one waiter is woken per release, so one that does not take the lock must pass the wake-up on.
    pub(super) fn use_wake_up(&mut self, command: &TxnCommand) {
        if let Some(key) = &command.awaited_key {
            self.locks.entry(key.clone()).or_insert(LockState::Free);
            self.wake_on_failure(key);
        }
    }

    fn wake_on_failure(&mut self, key: &Bytes) {
        if let Some(latches) = &mut self.latches {
            latches
                .on_release
                .locks
                .insert(key.clone(), LockState::Free);
        }
    }

    /// Records the locks that a member writes and deletes, if a command may come to wait for them.
    pub(super) fn track_locks(&mut self, request: &StoreRequest, rows: &[TransactRow]) {
        // A command enters the wait queue under the key's latch, so only this group can add one.
        let has_waiters = self
            .latches
            .as_ref()
            .is_some_and(LatchGuard::has_lock_waiters);
        if !has_waiters && self.pending.is_empty() && self.locks.is_empty() {
            return;
        }
        let holder = match request {
            StoreRequest::KvPrewrite(request) => Some(Ts(request.start_version)),
            StoreRequest::KvPessimisticLock(request) => Some(Ts(request.start_version)),
            // The other commands only rewrite a lock that exists.
            _ => None,
        };
        for row in rows
            .iter()
            .filter(|row| row.family() == TransactFamily::Locks)
        {
            if row.value.is_none() {
                self.locks.insert(row.key.clone(), LockState::Free);
            } else if let Some(holder) = holder {
                self.locks.insert(row.key.clone(), LockState::Held(holder));
            }
        }
    }

    /// Puts the oldest waiter for a freed lock in front, so that a handover needs no round of its own.
    pub(super) fn admit_lock_waiter(&mut self) {
        if planted::is(Planted::WaiterNotWoken) {
            return;
        }
        let Some(latches) = self.latches.as_ref().filter(|_| self.lock_waiters_left > 0) else {
            return;
        };
        let is_covered = |command: &TxnCommand| {
            let keys = commands::latch_keys(&command.request);
            may_join(command) && keys.is_ok_and(|keys| keys.iter().all(|key| latches.covers(key)))
        };
        let mut free = self
            .locks
            .iter()
            .filter(|(_, state)| **state == LockState::Free);
        if let Some(waiter) = free.find_map(|(key, _)| latches.take_lock_waiter(key, is_covered)) {
            waiter.responder.enter(Stage::Disk);
            self.pending.push_front(waiter);
            self.lock_waiters_left -= 1;
        }
    }

    /// Puts a command into the lock wait queue.
    pub(super) fn wait(&mut self, mut command: Box<TxnCommand>, blocked: Blocked) {
        let key = blocked.wait.key.clone();
        // The key is locked, so its next waiter would only queue again.
        self.locks
            .insert(key.clone(), LockState::Held(blocked.wait.holder));
        if !self.overlay.is_empty() {
            // That lock may be among the group's rows, and then never exists if the write fails.
            self.wake_on_failure(&key);
        } else if let Some(latches) = &mut self.latches {
            latches.on_release.locks.remove(&key);
        }
        command.locked = Some(blocked.response);
        command.awaited_key = Some(key);
        command.responder.enter(Stage::Lock);
        let entry = LockWaitEntry {
            wait: blocked.wait,
            kind: blocked.kind,
            since: command.arrival.at,
            until: command.arrival.at.after(blocked.timeout),
            tenant: command.responder.tenant().map(|tenant| tenant.name.clone()),
            waiter: command,
        };
        if let Some(rejected) = self.view.latches().wait(entry) {
            rejected.waiter.time_out();
        }
        self.view.mark_contended();
        if self.view.eval_token() != Some(self.token) {
            // The queue may have been drained just before this command entered it.
            self.view.latches().wake_all();
        }
    }
}
