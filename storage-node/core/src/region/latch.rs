//! Latches serialise the commands on each key, from before evaluation until the outcome is known.
//!
//! A command joins the queues of all its keys atomically, so latches cannot deadlock. It gets a
//! [`LatchGuard`] once it heads every queue. A waiting command occupies no thread; beyond
//! [`WAITING_MAX`] waiters, commands are rejected.
//!
//! A command that waits for a transaction's lock releases its latches and enters the lock wait
//! queue ([`Latches::wait`]). The next waiter is woken when a command releases the lock, or when
//! a woken command does not take it. All waiters are woken when the peer loses leadership or its
//! key range changes, so that they can be redirected.
//!
//! ```text
//!                       queue of a    queue of b
//! 1 asks for a          1                           1 runs
//! 2 asks for a and b    1 2           2             2 waits
//! 3 asks for b          1 2           2 3           3 waits, although 2 does not run yet
//! 1 is applied          2             2 3           2 runs
//! ```
//!
//! All queues have their commands in the same order, so the oldest command always heads all of its own.
//!
//! A holder may take over the waiters that are next in all of their queues ([`LatchGuard::take_followers`]), and run
//! them under its own latches, to which it adds those that they hold already. That changes no key's order.

use super::lock_wait::{LockWaitEntry, LockWaitQueue, LockWaiter, LongWait, WaitFor};
use crate::planted::{self, Planted};
use crate::request::responder::WriteGuard;
use bytes::Bytes;
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use yadkv_proto::kvrpcpb::KeyError;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// Maximum latch waiters per region. It bounds memory use on a hot key.
pub const WAITING_MAX: usize = 4096;

/// A command that waits for latches.
pub trait LatchWaiter: Any + Send {
    /// Hands the latches to the command. Runs on a thread that has released latches, and must not block.
    fn wake(self: Box<Self>, guard: LatchGuard);
}

/// The latch table of a region.
#[derive(Default)]
pub struct Latches {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// Command ids per key: the holder, then the waiters.
    queues: BTreeMap<Bytes, VecDeque<u64>>,
    waiting: BTreeMap<u64, Waiting>,
    /// Commands that head all their queues, and have not been woken yet.
    granted: VecDeque<Granted>,
    /// True while a call of [`Latches::wake_granted`] is running.
    is_waking: bool,
    /// Commands that wait for transaction locks.
    blocked: LockWaitQueue,
    /// Unlocked keys whose woken waiter was rejected, and which need another wake-up.
    deferred_wake_ups: Vec<Bytes>,
}

struct Waiting {
    /// The number of queues in which another command is ahead.
    behind: usize,
    keys: Vec<Bytes>,
    waiter: Box<dyn LatchWaiter>,
}

struct Granted {
    command: u64,
    keys: Vec<Bytes>,
    waiter: Box<dyn LatchWaiter>,
}

/// The latches of a command, released on drop.
pub struct LatchGuard {
    latches: Arc<Latches>,
    command: u64,
    keys: Vec<Bytes>,
    /// What dropping the guard does now.
    pub on_release: LockHandover,
    /// Replaces `on_release` if the command is applied. A command that fails has changed no lock.
    pub on_applied: LockHandover,
}

/// What a command's end means for the commands that wait for locks on its keys.
#[derive(Default)]
pub struct LockHandover {
    /// The keys whose waiters need attention.
    pub locks: BTreeMap<Bytes, LockState>,
    /// True if rows were written, so that the reads which wait for a stored lock must look again.
    pub has_written: bool,
}

/// The state in which a command leaves a key's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockState {
    /// The key may be unlocked, so its next waiter is woken.
    Free,
    /// The transaction with this `start_ts` has locked the key.
    Held(Ts),
}

/// The result of [`Latches::acquire`].
pub enum Acquisition<T> {
    Granted(Box<T>, LatchGuard),
    /// The command will be woken when it holds the latches. The key is one of those that are taken.
    Queued(Bytes),
    /// Too many commands are waiting.
    Rejected(Box<T>),
}

impl Latches {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires the latches of `keys`, or queues the command.
    pub fn acquire<T: LatchWaiter>(
        self: &Arc<Self>,
        mut keys: Vec<Bytes>,
        command: Box<T>,
    ) -> Acquisition<T> {
        // With a repeated key, the command would wait behind itself.
        keys.sort_unstable();
        keys.dedup();
        let mut table = self.table();
        let mut taken = keys.iter().filter(|key| table.queues.contains_key(*key));
        let first_taken = taken.next().cloned();
        let behind = first_taken.iter().count() + taken.count();
        // The command is rejected before it joins any queue. Without a guard to remove it, it would block its keys
        // for ever.
        if behind > 0 && table.waiting.len() >= WAITING_MAX {
            return Acquisition::Rejected(command);
        }
        let number = table.next;
        table.next += 1;
        for key in &keys {
            table
                .queues
                .entry(key.clone())
                .or_default()
                .push_back(number);
        }
        let Some(first_taken) = first_taken else {
            let guard = LatchGuard {
                latches: self.clone(),
                command: number,
                keys,
                on_release: LockHandover::default(),
                on_applied: LockHandover::default(),
            };
            return Acquisition::Granted(command, guard);
        };
        table.waiting.insert(
            number,
            Waiting {
                behind,
                keys,
                waiter: command,
            },
        );
        Acquisition::Queued(first_taken)
    }

    /// Wakes the commands that have been granted their latches, unless another call is doing so.
    ///
    /// A store that is overloaded or stopping rejects a woken command at once, which releases its latches to the next.
    /// If that release woke the next one itself, the waiters of a hot key would overflow the stack.
    fn wake_granted<'a>(self: &'a Arc<Self>, mut table: MutexGuard<'a, Table>) {
        if table.is_waking {
            return;
        }
        table.is_waking = true;
        while let Some(granted) = table.granted.pop_front() {
            // Dropping the guard locks the table again.
            drop(table);
            granted.waiter.wake(LatchGuard {
                latches: self.clone(),
                command: granted.command,
                keys: granted.keys,
                on_release: LockHandover::default(),
                on_applied: LockHandover::default(),
            });
            table = self.table();
        }
        table.is_waking = false;
    }

    /// Returns the number of latch waiters.
    pub fn waiting(&self) -> usize {
        self.table().waiting.len()
    }

    /// Returns whether no command holds a latch or waits for a lock.
    pub fn is_idle(&self) -> bool {
        let table = self.table();
        table.queues.is_empty() && table.blocked.is_empty()
    }

    pub fn has_lock_waiters(&self) -> bool {
        !self.table().blocked.is_empty()
    }

    pub fn is_latched(&self, key: &[u8]) -> bool {
        self.table().queues.contains_key(key)
    }

    /// Times out expired or abandoned lock waits, and performs deferred wake-ups.
    pub fn expire(&self, now: Moment) {
        let mut table = self.table();
        let deferred_wake_ups = std::mem::take(&mut table.deferred_wake_ups);
        if table.blocked.is_empty() {
            return;
        }
        let expired = table.blocked.take_expired(now);
        let next = deferred_wake_ups
            .iter()
            .filter_map(|key| table.blocked.pop_oldest(key));
        let next: Vec<_> = next.collect();
        // A woken command may be rejected at once, and then locks the table to pass its wake-up on.
        drop(table);
        expired.into_iter().for_each(|one| one.waiter.time_out());
        next.into_iter().for_each(|one| one.waiter.wake());
    }

    /// Adds an entry to the lock wait queue, or returns it if the queue is full.
    ///
    /// Releasing a lock needs the key's latch. A command that holds the latch during this call therefore misses no
    /// wake-up. A read holds none, and must check afterwards that the lock still exists.
    pub fn wait(&self, entry: LockWaitEntry) -> Option<LockWaitEntry> {
        self.table().blocked.push(entry)
    }

    /// Wakes the reads that wait for `key`.
    pub fn wake_reads(&self, key: &[u8]) {
        let reads = self.table().blocked.take_reads(key, true);
        reads.into_iter().for_each(|one| one.waiter.wake());
    }

    /// Schedules a wake-up for `key` after its woken waiter was rejected under overload. An
    /// immediate one would be rejected too.
    pub fn defer_wake_up(&self, key: Bytes) {
        let mut table = self.table();
        if !table.blocked.is_empty() {
            table.deferred_wake_ups.push(key);
        }
    }

    /// Wakes all lock waiters, because this peer can no longer evaluate their commands.
    pub fn wake_all(&self) {
        // The latches themselves stay with their holders, whose writes may still commit.
        let blocked = self.table().blocked.take_all();
        blocked.into_iter().for_each(|one| one.waiter.wake());
    }

    /// Returns the lock waits to report for deadlock detection.
    pub fn waits(&self, now: Moment) -> Vec<LongWait> {
        let table = self.table();
        if table.blocked.is_empty() {
            Vec::new()
        } else {
            table.blocked.long_waits(now)
        }
    }

    /// Fails a lock wait, if it still exists.
    pub fn fail(&self, wait: &WaitFor, error: &KeyError) {
        let failed = self.table().blocked.take_matching(wait);
        failed
            .into_iter()
            .for_each(|one| one.waiter.fail(error.clone()));
    }
}

impl Table {
    /// Records that a waiter has reached the front of one more queue.
    fn advance(&mut self, command: u64) {
        let Some(waiting) = self.waiting.get_mut(&command) else {
            return;
        };
        waiting.behind -= 1;
        if waiting.behind == 0
            && let Some(Waiting { keys, waiter, .. }) = self.waiting.remove(&command)
        {
            self.granted.push_back(Granted {
                command,
                keys,
                waiter,
            });
        }
    }

    /// Returns whether a waiter is first, or directly behind `holder`, in all of its queues.
    fn follows(&self, holder: u64, waiter: u64, keys: &[Bytes]) -> bool {
        keys.iter().all(|key| {
            let queue = self.queues.get(key);
            queue.is_some_and(|queue| {
                queue.front() == Some(&waiter) || queue.iter().take(2).eq([&holder, &waiter])
            })
        })
    }

    /// Returns the oldest waiter that follows `guard` and that `accepts` agrees to.
    fn next_follower<T: Any>(
        &self,
        guard: &LatchGuard,
        accepts: impl Fn(&T) -> bool,
    ) -> Option<u64> {
        let is_eligible = |number: &u64| {
            self.waiting.get(number).is_some_and(|waiting| {
                let waiter: &dyn Any = &*waiting.waiter;
                self.follows(guard.command, *number, &waiting.keys)
                    && waiter.downcast_ref().is_some_and(&accepts)
            })
        };
        let second = |key: &Bytes| self.queues.get(key)?.get(1).copied();
        guard
            .keys
            .iter()
            .filter_map(second)
            .filter(is_eligible)
            .min()
    }
}

impl LatchGuard {
    /// Returns whether the guard holds the latch of `key`.
    pub fn covers(&self, key: &Bytes) -> bool {
        self.keys.binary_search(key).is_ok()
    }

    /// Returns whether a command waits for the lock on one of the keys.
    pub fn has_lock_waiters(&self) -> bool {
        let table = self.latches.table();
        !table.blocked.is_empty() && self.keys.iter().any(|key| table.blocked.has_command(key))
    }

    /// Removes up to `count_max` waiters that could run as soon as this guard is dropped, or after each other, and
    /// returns them in that order. The guard then has all their latches.
    pub fn take_followers<T: Any>(
        &mut self,
        count_max: usize,
        accepts: impl Fn(&T) -> bool,
    ) -> Vec<Box<T>> {
        let mut followers = Vec::new();
        let mut table = self.latches.table();
        while followers.len() < count_max
            && let Some(number) = table.next_follower(self, &accepts)
            && let Some(Waiting { keys, waiter, .. }) = table.waiting.remove(&number)
        {
            // The guard stays in front, so every other waiter is behind in as many queues as before.
            for key in keys {
                let queue = table.queues.get_mut(&key);
                let removed = match self.keys.binary_search(&key) {
                    Ok(_) => queue.and_then(|queue| queue.remove(1)),
                    Err(position) => {
                        self.keys.insert(position, key);
                        let first = queue.and_then(VecDeque::front_mut);
                        first.map(|first| std::mem::replace(first, self.command))
                    }
                };
                assert_eq!(removed, Some(number), "a follower is next");
            }
            let waiter: Box<dyn Any> = waiter;
            followers.extend(waiter.downcast());
        }
        followers
    }

    /// Removes the command of the oldest transaction that waits for the lock on `key`, if `accepts` agrees.
    pub fn take_lock_waiter<T: Any>(
        &self,
        key: &[u8],
        accepts: impl Fn(&T) -> bool,
    ) -> Option<Box<T>> {
        let is_accepted = |waiter: &dyn LockWaiter| {
            let waiter: &dyn Any = waiter;
            waiter.downcast_ref().is_some_and(&accepts)
        };
        let entry = self
            .latches
            .table()
            .blocked
            .pop_oldest_if(key, is_accepted)?;
        let waiter: Box<dyn Any> = entry.waiter;
        waiter.downcast().ok()
    }

    /// Removes the lock waiters that the release of these latches wakes.
    fn take_woken(&self, blocked: &mut LockWaitQueue) -> Vec<LockWaitEntry> {
        let mut woken = Vec::new();
        if blocked.is_empty() {
            return woken;
        }
        for key in &self.keys {
            woken.extend(blocked.take_reads(key, self.on_release.has_written));
        }
        for (key, state) in &self.on_release.locks {
            match state {
                LockState::Free if planted::is(Planted::WaiterNotWoken) => {}
                LockState::Free => woken.extend(blocked.pop_oldest(key)),
                // The deadlock detector needs edges to the transaction that holds the lock now.
                LockState::Held(holder) => woken.extend(blocked.set_holder(key, *holder)),
            }
        }
        woken
    }
}

impl WriteGuard for Option<LatchGuard> {
    fn on_applied(&mut self) {
        if let Some(guard) = self {
            guard.on_release = std::mem::take(&mut guard.on_applied);
        }
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        let mut table = self.latches.table();
        let next = self.take_woken(&mut table.blocked);
        for key in &self.keys {
            let Some(queue) = table.queues.get_mut(key) else {
                continue;
            };
            let own = queue.pop_front();
            assert_eq!(own, Some(self.command), "latches are held in front");
            let behind = queue.front().copied();
            if behind.is_none() {
                table.queues.remove(key);
            }
            let Some(behind) = behind else {
                continue;
            };
            table.advance(behind);
        }
        self.latches.wake_granted(table);
        next.into_iter().for_each(|one| one.waiter.wake());
    }
}

impl fmt::Debug for Latches {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.table();
        let keys = table.queues.len();
        let waiting = table.waiting.len();
        write!(formatter, "Latches({keys} keys, {waiting} commands wait)")
    }
}

impl fmt::Debug for LatchGuard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "LatchGuard({} keys)", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The woken commands with their latches.
    type Woken = Arc<Mutex<Vec<(u32, LatchGuard)>>>;

    struct Command(u32, Woken);

    impl LatchWaiter for Command {
        fn wake(self: Box<Self>, guard: LatchGuard) {
            self.1.lock().expect("no test panics").push((self.0, guard));
        }
    }

    fn keys(names: &[u8]) -> Vec<Bytes> {
        names
            .iter()
            .map(|name| Bytes::copy_from_slice(&[*name]))
            .collect()
    }

    proptest! {
        /// For any keys and release order, latches are exclusive, are granted per key in FIFO
        /// order, and starve no command.
        #[test]
        fn latches_are_exclusive_and_fair(
            wanted in prop::collection::vec(prop::collection::vec(0..6_u8, 1..4), 1..40),
            ends in prop::collection::vec(any::<prop::sample::Index>(), 80),
        ) {
            let (latches, woken) = (Arc::new(Latches::default()), Woken::default());
            let mut began = Vec::new();
            let mut ends = ends.into_iter();
            let mut end_one = |began: &mut Vec<u32>| {
                // Drop the guard outside the mutex, which the woken commands lock.
                let mut running = woken.lock().expect("no test panics");
                let at = ends.next().expect("enough").index(running.len());
                let ended = running.remove(at);
                drop(running);
                drop(ended);
                let running = woken.lock().expect("no test panics");
                for (number, _) in running.iter() {
                    if !began.contains(number) {
                        began.push(*number);
                    }
                }
                running.len()
            };
            for (number, names) in wanted.iter().enumerate() {
                let command = Box::new(Command(number as u32, woken.clone()));
                if let Acquisition::Granted(command, guard) = latches.acquire(keys(names), command) {
                    let number = command.0;
                    woken.lock().expect("no test panics").push((number, guard));
                    began.push(number);
                }
                let running = woken.lock().expect("no test panics");
                let held: Vec<_> = running.iter().flat_map(|(_, guard)| guard.keys.clone()).collect();
                let mut once = held.clone();
                once.sort();
                once.dedup();
                prop_assert_eq!(once.len(), held.len(), "a key is held once");
                let many = running.len() > 3;
                drop(running);
                if many {
                    end_one(&mut began);
                }
            }
            while !woken.lock().expect("no test panics").is_empty() {
                end_one(&mut began);
            }
            prop_assert_eq!(began.len(), wanted.len(), "every command ran");
            prop_assert_eq!(latches.waiting(), 0);
            for (one, two) in (0..wanted.len()).flat_map(|two| (0..two).map(move |one| (one, two))) {
                let shares = wanted[one].iter().any(|key| wanted[two].contains(key));
                let place = |number: usize| began.iter().position(|other| *other == number as u32);
                prop_assert!(!shares || place(one) < place(two), "{} before {}", one, two);
            }
        }
    }

    #[test]
    fn a_holder_takes_only_the_followers_that_are_next_on_all_their_keys() {
        let (latches, woken) = (Arc::new(Latches::default()), Woken::default());
        let acquire =
            |number, names| latches.acquire(keys(names), Box::new(Command(number, woken.clone())));
        let Acquisition::Granted(_, mut guard) = acquire(0, b"ab") else {
            panic!("the latches are free");
        };
        let other = acquire(9, b"c");
        let waiters: [&[u8]; 8] = [b"ad", b"ab", b"bc", b"b", b"a", b"ad", b"a", b"d"];
        for (number, names) in (1..).zip(waiters) {
            assert!(matches!(acquire(number, names), Acquisition::Queued(_)));
        }
        let taken = guard.take_followers(9, |command: &Command| command.0 != 6);
        // 3 waits for another holder, 4 is behind it, and 7 and 8 are behind the one that is refused.
        assert_eq!(Vec::from_iter(taken.iter().map(|one| one.0)), [1, 2, 5]);
        assert!(
            guard.covers(&Bytes::from("d")) && woken.lock().expect("no test panics").is_empty()
        );
        drop(guard);
        drop(other);
        let running = std::mem::take(&mut *woken.lock().expect("no test panics"));
        assert_eq!(Vec::from_iter(running.iter().map(|one| one.0)), [6, 3]);
        assert_eq!(latches.waiting(), 3);
    }

    /// A command that is rejected as soon as it is woken. It records the start and the end of that.
    struct Rejected(Arc<Mutex<String>>);

    impl LatchWaiter for Rejected {
        fn wake(self: Box<Self>, guard: LatchGuard) {
            self.0.lock().expect("no test panics").push('(');
            drop(guard);
            self.0.lock().expect("no test panics").push(')');
        }
    }

    #[test]
    fn a_full_queue_of_rejected_waiters_is_woken_without_recursion() {
        let (latches, calls) = (
            Arc::new(Latches::default()),
            Arc::<Mutex<String>>::default(),
        );
        let acquire = || latches.acquire(keys(b"a"), Box::new(Rejected(calls.clone())));
        let holder = acquire();
        for _ in 0..WAITING_MAX {
            assert!(matches!(acquire(), Acquisition::Queued(_)));
        }
        drop(holder);
        let calls = calls.lock().expect("no test panics");
        assert!(*calls == "()".repeat(WAITING_MAX), "{calls:.20}");
        assert!(latches.is_idle());
    }

    /// Counts its wake-ups.
    struct Client(Arc<Mutex<u32>>);

    impl LockWaiter for Client {
        fn wake(self: Box<Self>) {
            *self.0.lock().expect("no test panics") += 1;
        }
        fn time_out(self: Box<Self>) {}
        fn fail(self: Box<Self>, _: KeyError) {}
        fn is_wanted(&self) -> bool {
            true
        }
    }

    /// A wait for the lock on key `k`.
    fn blocked(waiter: u64, woken: &Arc<Mutex<u32>>) -> LockWaitEntry {
        LockWaitEntry {
            wait: WaitFor {
                waiter: Ts(waiter),
                holder: Ts(1),
                key: Bytes::from_static(b"k"),
            },
            kind: crate::region::lock_wait::WaitKind::LockRequest,
            since: Moment(0),
            until: Moment(u64::MAX),
            tenant: None,
            waiter: Box::new(Client(Arc::clone(woken))),
        }
    }

    #[test]
    fn rejected_waiter_wakes_the_next_one_later() {
        let (latches, woken) = (Latches::default(), Arc::default());
        for waiter in [7, 8] {
            let rejected = latches.table().blocked.push(blocked(waiter, &woken));
            assert!(rejected.is_none());
        }
        latches.defer_wake_up(Bytes::from_static(b"k"));
        assert_eq!(*woken.lock().expect("no test panics"), 0, "deferred");
        for _ in 0..2 {
            latches.expire(Moment(1));
            assert_eq!(*woken.lock().expect("no test panics"), 1);
        }
    }

    #[test]
    fn failed_waiter_wakes_the_next_one() {
        for (takes_effect, expected) in [(false, 1), (true, 0)] {
            let (latches, woken) = (Arc::new(Latches::default()), Arc::default());
            let key = Bytes::from_static(b"k");
            assert!(latches.table().blocked.push(blocked(7, &woken)).is_none());
            let command = Box::new(Command(0, Woken::default()));
            let Acquisition::Granted(_, mut guard) = latches.acquire(vec![key.clone()], command)
            else {
                panic!("the latch is free");
            };
            // The command locks the key if it is applied.
            guard.on_release.locks.insert(key.clone(), LockState::Free);
            guard.on_applied.locks.insert(key, LockState::Held(Ts(5)));
            let mut held = Some(guard);
            if takes_effect {
                held.on_applied();
            }
            drop(held);
            assert_eq!(*woken.lock().expect("no test panics"), expected);
        }
    }
}
