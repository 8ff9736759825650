//! The lock wait queue of a region.
//!
//! A wait ends when the lock is released, when it times out, or when PD picks it as a deadlock
//! victim. The oldest transaction is woken first, so a retried statement keeps its place and cannot
//! starve. A waiter holds neither a thread nor latches.

use bytes::Bytes;
use std::time::Duration;
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;

/// Maximum lock waiters per region. Further commands time out immediately.
pub const WAITING_MAX: usize = 10_000;
/// Shorter waits are not reported for deadlock detection.
const LONG: Duration = Duration::from_millis(20);

/// A command that waits for a lock.
pub trait Waiter: Send {
    /// Reschedules the command, because the lock is gone or this peer can no longer evaluate it.
    /// Must not block.
    fn again(self: Box<Self>);

    fn give_up(self: Box<Self>);

    fn fail(self: Box<Self>, error: KeyError);

    /// Returns whether the client still waits for the response.
    fn is_wanted(&self) -> bool;
}

/// An edge of the wait-for graph. Transactions are identified by `start_ts`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wait {
    /// The waiting transaction, or 0 for a command that cannot be part of a deadlock.
    pub waiter: u64,
    pub holder: u64,
    /// The stored key.
    pub key: Bytes,
}

/// A queued command with its deadline.
pub struct Waiting {
    pub wait: Wait,
    pub since: Moment,
    pub until: Moment,
    pub waiter: Box<dyn Waiter>,
}

#[derive(Default)]
pub struct Queue(Vec<Waiting>);

impl Queue {
    /// Adds an entry, or returns it if the queue is full.
    pub fn push(&mut self, waiting: Waiting) -> Option<Waiting> {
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
    pub fn next(&mut self, key: &[u8]) -> Option<Waiting> {
        let waits = self.0.iter().enumerate();
        let here = waits.filter(|(_, one)| one.wait.key == key && one.waiter.is_wanted());
        let (place, _) = here.min_by_key(|(_, one)| one.wait.waiter)?;
        Some(self.0.remove(place))
    }

    /// Makes the waiters of `keys` wait for a new holder. Removes and returns the holder's own
    /// commands, which are retries.
    pub fn note_holder(&mut self, keys: &[Bytes], holder: u64) -> Vec<Waiting> {
        let waits = self.0.iter_mut().map(|one| &mut one.wait);
        let here = waits.filter(|wait| keys.contains(&wait.key));
        here.for_each(|wait| wait.holder = holder);
        let is_own = |one: &mut Waiting| one.wait.waiter == holder && one.wait.holder == holder;
        self.0.extract_if(.., is_own).collect()
    }

    pub fn all(&mut self) -> Vec<Waiting> {
        std::mem::take(&mut self.0)
    }

    /// Removes the entries that have timed out or whose client has gone.
    pub fn over(&mut self, now: Moment) -> Vec<Waiting> {
        let is_over = |one: &mut Waiting| one.until <= now || !one.waiter.is_wanted();
        self.0.extract_if(.., is_over).collect()
    }

    /// Removes the entries with this edge.
    pub fn of(&mut self, wait: &Wait) -> Vec<Waiting> {
        self.0.extract_if(.., |one| one.wait == *wait).collect()
    }

    /// Returns the edges that are old enough to report, with their durations.
    pub fn long(&self, now: Moment) -> Vec<(Wait, Duration)> {
        let long = |one: &&Waiting| one.wait.waiter != 0 && one.since.after(LONG) <= now;
        self.0
            .iter()
            .filter(long)
            .map(|one| (one.wait.clone(), now.since(one.since)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Client(bool);

    impl Waiter for Client {
        fn again(self: Box<Self>) {}
        fn give_up(self: Box<Self>) {}
        fn fail(self: Box<Self>, _: KeyError) {}
        fn is_wanted(&self) -> bool {
            self.0
        }
    }

    fn waiting(waiter: u64, key: &'static str, is_wanted: bool) -> Waiting {
        Waiting {
            wait: Wait {
                waiter,
                holder: 1,
                key: key.into(),
            },
            since: Moment(0),
            until: Moment(1_000_000_000),
            waiter: Box::new(Client(is_wanted)),
        }
    }

    #[test]
    fn the_oldest_transaction_comes_first_and_callers_that_left_do_not() {
        let mut queue = Queue::default();
        for one in [
            waiting(7, "k", true),
            waiting(3, "k", false),
            waiting(5, "k", true),
            waiting(2, "m", true),
        ] {
            assert!(queue.push(one).is_none());
        }
        let next = |queue: &mut Queue| queue.next(b"k").map(|one| one.wait.waiter);
        assert_eq!(queue.long(Moment(1_000_000)), []);
        assert_eq!(queue.long(Moment(20_000_000)).len(), 4);
        assert_eq!(
            (next(&mut queue), next(&mut queue), next(&mut queue)),
            (Some(5), Some(7), None)
        );
        assert_eq!(queue.over(Moment(2)).len(), 1, "its client has gone");
        assert_eq!(queue.over(Moment(1_000_000_000)).len(), 1);
        assert!(queue.is_empty());
    }
}
