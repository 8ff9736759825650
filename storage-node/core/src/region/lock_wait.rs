//! The lock wait queue of a region.
//!
//! A wait ends when the lock is released, when it times out, or when PD picks it as a deadlock
//! victim. The oldest transaction is woken first, so a retried statement keeps its place and cannot
//! starve. A waiter holds neither a thread nor latches.

use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// Maximum lock waiters per region. Further commands time out immediately.
pub const WAITING_MAX: usize = 10_000;
/// Shorter waits are not reported for deadlock detection.
const REPORT_AFTER: Duration = Duration::from_millis(20);

/// A command that waits for a lock.
pub trait LockWaiter: Send {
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
    /// The waiting transaction, or 0 for a command that cannot be part of a deadlock.
    pub waiter: Ts,
    pub holder: Ts,
    /// The stored key.
    pub key: Bytes,
}

/// A queued command with its deadline.
pub struct LockWaitEntry {
    pub wait: WaitFor,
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
pub struct LockWaitQueue(Vec<LockWaitEntry>);

impl LockWaitQueue {
    /// Adds an entry, or returns it if the queue is full.
    pub fn push(&mut self, waiting: LockWaitEntry) -> Option<LockWaitEntry> {
        if self.0.len() >= WAITING_MAX {
            return Some(waiting);
        }
        self.0.push(waiting);
        None
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the oldest transaction that waits for `key`.
    pub fn pop_oldest(&mut self, key: &[u8]) -> Option<LockWaitEntry> {
        let waits = self.0.iter().enumerate();
        let here = waits.filter(|(_, one)| one.wait.key == key && one.waiter.is_wanted());
        let (index, _) = here.min_by_key(|(_, one)| one.wait.waiter)?;
        Some(self.0.remove(index))
    }

    /// Makes the waiters of `keys` wait for a new holder. Removes and returns the holder's own
    /// commands, which are retries.
    pub fn set_holder(&mut self, keys: &[Bytes], holder: Ts) -> Vec<LockWaitEntry> {
        let waits = self.0.iter_mut().map(|one| &mut one.wait);
        let here = waits.filter(|wait| keys.contains(&wait.key));
        here.for_each(|wait| wait.holder = holder);
        let is_own =
            |one: &mut LockWaitEntry| one.wait.waiter == holder && one.wait.holder == holder;
        self.0.extract_if(.., is_own).collect()
    }

    pub fn take_all(&mut self) -> Vec<LockWaitEntry> {
        std::mem::take(&mut self.0)
    }

    /// Removes the entries that have timed out or whose client has gone.
    pub fn take_expired(&mut self, now: Moment) -> Vec<LockWaitEntry> {
        let is_expired = |one: &mut LockWaitEntry| one.until <= now || !one.waiter.is_wanted();
        self.0.extract_if(.., is_expired).collect()
    }

    /// Removes the entries with this edge.
    pub fn take_matching(&mut self, wait: &WaitFor) -> Vec<LockWaitEntry> {
        self.0.extract_if(.., |one| one.wait == *wait).collect()
    }

    /// Returns the edges that are old enough to report.
    pub fn long_waits(&self, now: Moment) -> Vec<LongWait> {
        let long = |one: &&LockWaitEntry| {
            one.wait.waiter != Ts::ZERO && one.since.after(REPORT_AFTER) <= now
        };
        self.0
            .iter()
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
            since: Moment(0),
            until: Moment(1_000_000_000),
            tenant: None,
            waiter: Box::new(Client(is_wanted)),
        }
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
