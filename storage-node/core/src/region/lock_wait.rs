//! The lock wait queue of a region.
//!
//! A wait ends when the lock is released, when it times out, or when PD picks it as a deadlock
//! victim. The oldest transaction is woken first, so a retried statement keeps its place and cannot
//! starve. Reads take no lock, so all of them are woken together. A waiter holds neither a thread nor latches.

use bytes::Bytes;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// Maximum lock waiters per region. Further commands time out immediately.
pub const WAITING_MAX: usize = 10_000;
/// Shorter waits are not reported for deadlock detection.
const REPORT_AFTER: Duration = Duration::from_millis(20);

/// A command or a read that waits for a lock.
pub trait LockWaiter: Any + Send {
    /// Reschedules the command, because the lock is gone or this peer can no longer evaluate it.
    /// Must not block.
    fn wake(self: Box<Self>);

    fn time_out(self: Box<Self>);

    fn fail(self: Box<Self>, error: KeyError);

    /// Returns whether the client still waits for the response.
    fn is_wanted(&self) -> bool;
}

/// An edge of the wait-for graph. Transactions are identified by `start_ts`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitFor {
    /// The waiting transaction, or 0 for a request that has none.
    pub waiter: Ts,
    pub holder: Ts,
    /// The stored key.
    pub key: Bytes,
}

/// The kind of a waiter, which decides when it is woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitKind {
    /// A pessimistic lock request, which can be part of a deadlock.
    LockRequest,
    /// Any other command. Its wait ends by itself before it could complete a cycle.
    Command,
    ReadOfStoredLock,
    ReadOfMemoryLock,
}

impl WaitKind {
    fn is_read(self) -> bool {
        matches!(self, Self::ReadOfStoredLock | Self::ReadOfMemoryLock)
    }
}

/// A queued request with its deadline.
pub struct LockWaitEntry {
    pub wait: WaitFor,
    pub kind: WaitKind,
    pub since: Moment,
    pub until: Moment,
    /// The tenant that has sent the command, if it is one.
    pub tenant: Option<Arc<str>>,
    pub waiter: Box<dyn LockWaiter>,
}

/// A wait that is reported for deadlock detection.
#[derive(Debug, PartialEq)]
pub struct LongWait {
    pub wait: WaitFor,
    pub duration: Duration,
    pub tenant: Option<Arc<str>>,
}

#[derive(Default)]
pub struct LockWaitQueue {
    /// The entries of each key in arrival order. No list is empty.
    by_key: BTreeMap<Bytes, Vec<LockWaitEntry>>,
    count: usize,
}

impl LockWaitQueue {
    /// Adds an entry, or returns it if the queue is full.
    pub fn push(&mut self, waiting: LockWaitEntry) -> Option<LockWaitEntry> {
        if self.count >= WAITING_MAX {
            return Some(waiting);
        }
        self.count += 1;
        let key = waiting.wait.key.clone();
        self.by_key.entry(key).or_default().push(waiting);
        None
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns whether a command waits for `key`.
    pub fn has_command(&self, key: &[u8]) -> bool {
        let mut entries = self.by_key.get(key).into_iter().flatten();
        entries.any(|one| !one.kind.is_read())
    }

    /// Removes the command of the oldest transaction that waits for `key`.
    pub fn pop_oldest(&mut self, key: &[u8]) -> Option<LockWaitEntry> {
        self.pop_oldest_if(key, |_| true)
    }

    /// The same, but leaves the command in place unless `accepts` agrees.
    pub fn pop_oldest_if(
        &mut self,
        key: &[u8],
        accepts: impl Fn(&dyn LockWaiter) -> bool,
    ) -> Option<LockWaitEntry> {
        let entries = self.by_key.get_mut(key)?;
        let (index, oldest) = entries
            .iter()
            .enumerate()
            .filter(|(_, one)| !one.kind.is_read() && one.waiter.is_wanted())
            .min_by_key(|(_, one)| one.wait.waiter)?;
        if !accepts(&*oldest.waiter) {
            return None;
        }
        let oldest = entries.remove(index);
        if entries.is_empty() {
            self.by_key.remove(key);
        }
        self.count -= 1;
        Some(oldest)
    }

    /// Removes the entries of `key` that match.
    fn take_at(
        &mut self,
        key: &[u8],
        matches: impl Fn(&LockWaitEntry) -> bool,
    ) -> Vec<LockWaitEntry> {
        let Some(entries) = self.by_key.get_mut(key) else {
            return Vec::new();
        };
        let taken: Vec<_> = entries.extract_if(.., |one| matches(one)).collect();
        if entries.is_empty() {
            self.by_key.remove(key);
        }
        self.count -= taken.len();
        taken
    }

    /// Removes the reads of `key` whose lock may be gone. A stored lock can only go by a write.
    pub fn take_reads(&mut self, key: &[u8], has_written: bool) -> Vec<LockWaitEntry> {
        self.take_at(key, |one| match one.kind {
            WaitKind::ReadOfMemoryLock => true,
            WaitKind::ReadOfStoredLock => has_written,
            WaitKind::LockRequest | WaitKind::Command => false,
        })
    }

    /// Makes the waiters of `key` wait for a new holder. Removes and returns the holder's own
    /// commands, which are retries.
    pub fn set_holder(&mut self, key: &[u8], holder: Ts) -> Vec<LockWaitEntry> {
        for one in self.by_key.get_mut(key).into_iter().flatten() {
            one.wait.holder = holder;
        }
        self.take_at(key, |one| one.wait.waiter == holder)
    }

    pub fn take_all(&mut self) -> Vec<LockWaitEntry> {
        let all = std::mem::take(self);
        all.by_key.into_values().flatten().collect()
    }

    /// Removes the entries that have timed out or whose client has gone.
    pub fn take_expired(&mut self, now: Moment) -> Vec<LockWaitEntry> {
        let mut expired = Vec::new();
        self.by_key.retain(|_, entries| {
            expired
                .extend(entries.extract_if(.., |one| one.until <= now || !one.waiter.is_wanted()));
            !entries.is_empty()
        });
        self.count -= expired.len();
        expired
    }

    /// Removes the lock requests with this edge.
    pub fn take_matching(&mut self, wait: &WaitFor) -> Vec<LockWaitEntry> {
        self.take_at(&wait.key, |one| {
            one.kind == WaitKind::LockRequest && one.wait == *wait
        })
    }

    /// Returns the edges that are old enough to report.
    pub fn long_waits(&self, now: Moment) -> Vec<LongWait> {
        let long = |one: &&LockWaitEntry| {
            one.kind == WaitKind::LockRequest && one.since.after(REPORT_AFTER) <= now
        };
        self.by_key
            .values()
            .flatten()
            .filter(long)
            .map(|one| LongWait {
                wait: one.wait.clone(),
                duration: now.since(one.since),
                tenant: one.tenant.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Client(bool);

    impl LockWaiter for Client {
        fn wake(self: Box<Self>) {}
        fn time_out(self: Box<Self>) {}
        fn fail(self: Box<Self>, _: KeyError) {}
        fn is_wanted(&self) -> bool {
            self.0
        }
    }

    fn waiting(waiter: u64, key: &'static str, is_wanted: bool) -> LockWaitEntry {
        LockWaitEntry {
            wait: WaitFor {
                waiter: Ts(waiter),
                holder: Ts(1),
                key: key.into(),
            },
            kind: WaitKind::LockRequest,
            since: Moment(0),
            until: Moment(1_000_000_000),
            tenant: None,
            waiter: Box::new(Client(is_wanted)),
        }
    }

    #[test]
    fn reads_are_woken_together_and_are_no_part_of_a_deadlock() {
        let mut queue = LockWaitQueue::default();
        for kind in [
            WaitKind::ReadOfStoredLock,
            WaitKind::ReadOfMemoryLock,
            WaitKind::ReadOfStoredLock,
            WaitKind::Command,
        ] {
            let entry = LockWaitEntry {
                kind,
                ..waiting(0, "k", true)
            };
            assert!(queue.push(entry).is_none());
        }
        assert_eq!(queue.long_waits(Moment(20_000_000)), []);
        let oldest = queue.pop_oldest(b"k").map(|one| one.kind);
        assert_eq!(oldest, Some(WaitKind::Command));
        assert!(!queue.has_command(b"k") && queue.pop_oldest(b"k").is_none());
        assert_eq!(queue.take_reads(b"k", false).len(), 1);
        assert_eq!(queue.take_reads(b"k", true).len(), 2);
        assert!(queue.is_empty());
    }

    #[test]
    fn wakes_oldest_transaction_first_and_skips_abandoned_waits() {
        let mut queue = LockWaitQueue::default();
        for one in [
            waiting(7, "k", true),
            waiting(3, "k", false),
            waiting(5, "k", true),
            waiting(2, "m", true),
        ] {
            assert!(queue.push(one).is_none());
        }
        let next = |queue: &mut LockWaitQueue| queue.pop_oldest(b"k").map(|one| one.wait.waiter);
        assert_eq!(queue.long_waits(Moment(1_000_000)), []);
        assert_eq!(queue.long_waits(Moment(20_000_000)).len(), 4);
        assert_eq!(
            (next(&mut queue), next(&mut queue), next(&mut queue)),
            (Some(Ts(5)), Some(Ts(7)), None)
        );
        assert_eq!(
            queue.take_expired(Moment(2)).len(),
            1,
            "its client has gone"
        );
        assert_eq!(queue.take_expired(Moment(1_000_000_000)).len(), 1);
        assert!(queue.is_empty());
    }
}
