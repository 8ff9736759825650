//! A number of bytes that clients share.
//!
//! The amount that is taken last may exceed what is free, so that nothing is too large for a budget. Beyond that, each
//! client may hold [`TINY_BYTES`].

use crate::client::{Client, Resource};
use crate::queue::FairQueue;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// The ratio of what one client may hold to what is free.
const HELD_PER_FREE: usize = 4;
/// The amount that a client may hold even while nothing is free. It is small beside the buffers of its connection.
const TINY_BYTES: usize = 8 << 10;

/// Returns whether a client that holds `own` may take more, while `free` is left (Choudhury and Hahne's dynamic threshold).
pub fn has_room(own: usize, free: usize) -> bool {
    own < free.saturating_mul(HELD_PER_FREE)
}

/// It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    bytes_max: usize,
    held: AtomicUsize,
    /// Spares a release the lock.
    has_waiters: AtomicBool,
    /// Each belongs to a call that is in progress, and the connections bound those.
    waiters: Mutex<FairQueue<Waiter>>,
}

#[derive(Debug)]
struct Waiter {
    share: Share,
    bytes: usize,
    grant: oneshot::Sender<Held>,
}

/// One client's part of a budget. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Share(Arc<Account>);

#[derive(Debug)]
struct Account {
    pool: Arc<Pool>,
    client: Client,
    held: Arc<AtomicUsize>,
}

/// Bytes of a share, which are given back when this is dropped.
#[derive(Debug)]
pub struct Held {
    share: Share,
    bytes: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Pool {
            bytes_max,
            held: AtomicUsize::new(0),
            has_waiters: AtomicBool::new(false),
            waiters: Mutex::default(),
        }))
    }

    /// Returns a client's share. All that are returned for one client are the same.
    pub fn share(&self, client: &Client) -> Share {
        Share(Arc::new(Account {
            pool: self.0.clone(),
            client: client.clone(),
            held: client.holding(Arc::as_ptr(&self.0).addr()),
        }))
    }

    /// Returns the bytes of all clients.
    pub fn held(&self) -> usize {
        self.0.held.load(SeqCst)
    }
}

impl Pool {
    /// Serves the waiters for which there is room.
    fn grant(&self) {
        let mut granted = Vec::new();
        let mut waiters = self.waiters.lock();
        let mut held = None;
        // Few waiters ask for a tiny amount, so a full budget is not searched for them.
        while self.held.load(SeqCst) < self.bytes_max
            && let Some(waiter) = waiters.pop_where(|_, waiter| {
                // Giving each of many cancelled waiters its bytes, and taking them back, would nest as many calls.
                if waiter.grant.is_canceled() {
                    return true;
                }
                held = waiter.share.try_take(waiter.bytes);
                held.is_some()
            })
        {
            granted.extend(held.take().map(|held| (waiter.grant, held)));
        }
        self.has_waiters.store(!waiters.is_empty(), SeqCst);
        drop(waiters);
        for (grant, held) in granted {
            // If the waiter has gone, this gives the bytes back, which takes the lock again.
            drop(grant.send(held));
        }
    }
}

impl Share {
    /// Returns the bytes of this client.
    pub fn held(&self) -> usize {
        self.0.held.load(SeqCst)
    }

    fn admits(&self, bytes: usize, total: usize) -> bool {
        let own = self.held();
        has_room(own, self.0.pool.bytes_max.saturating_sub(total)) || own + bytes <= TINY_BYTES
    }

    /// Returns whether [`Self::try_take`] would succeed now.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.admits(bytes, self.0.pool.held.load(SeqCst))
    }

    pub fn try_take(&self, bytes: usize) -> Option<Held> {
        let add = |total| self.admits(bytes, total).then_some(total + bytes);
        self.0.pool.held.fetch_update(SeqCst, SeqCst, add).ok()?;
        Some(self.hold(bytes))
    }

    /// Counts bytes that exist already, whether or not there is room.
    pub fn force(&self, bytes: usize) -> Held {
        self.0.pool.held.fetch_add(bytes, SeqCst);
        self.hold(bytes)
    }

    fn hold(&self, bytes: usize) -> Held {
        self.0.held.fetch_add(bytes, SeqCst);
        let share = self.clone();
        Held { share, bytes }
    }

    /// Reports that the client lacks room, unless it holds nothing and so only waits for others.
    pub fn note_held_back(&self, resource: Resource) {
        if self.held() > 0 {
            self.0.client.note_held_back(resource);
        }
    }

    /// Waits for room. The caller limits the time by dropping the future.
    pub async fn take(&self, bytes: usize) -> Held {
        if let Some(held) = self.try_take(bytes) {
            return held;
        }
        let pool = &self.0.pool;
        // This is dropped after the receiver, and so finds the waiter cancelled.
        let _withdrawal = Withdrawal(self);
        let (grant, receiver) = oneshot::channel();
        {
            let mut waiters = pool.waiters.lock();
            let share = self.clone();
            waiters.push(
                self.0.client.id(),
                bytes as u64,
                Waiter {
                    share,
                    bytes,
                    grant,
                },
            );
            pool.has_waiters.store(true, SeqCst);
        }
        // A release since the first attempt may have seen no waiter.
        pool.grant();
        receiver
            .await
            .expect("invariant: only a cancelled waiter is dropped")
    }
}

/// Removes the cancelled waiters of a share, which would pile up while nothing is released.
struct Withdrawal<'a>(&'a Share);

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        let account = &self.0.0;
        let mut waiters = account.pool.waiters.lock();
        while waiters
            .withdraw(account.client.id(), |waiter| waiter.grant.is_canceled())
            .is_some()
        {}
    }
}

impl Held {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let account = &self.share.0;
        account.held.fetch_sub(self.bytes, SeqCst);
        account.pool.held.fetch_sub(self.bytes, SeqCst);
        if account.pool.has_waiters.load(SeqCst) {
            account.pool.grant();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::client::ClientId;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    fn share(budget: &Budget, id: u64) -> Share {
        budget.share(&Client::new(ClientId(id)))
    }

    #[test]
    fn greedy_clients_leave_room_for_a_light_one() {
        for (greedy, most) in [(1, 80), (10, 98)] {
            let budget = Budget::new(100 * MIB);
            let shares = Vec::from_iter((1..=greedy).map(|id| share(&budget, id)));
            let attempts = shares.iter().cycle().take(100_000);
            let held = Vec::from_iter(attempts.filter_map(|share| share.try_take(MIB / 64)));
            assert_eq!(budget.held().div_ceil(MIB), most);
            assert!(share(&budget, 0).try_take(MIB).is_some());
            drop(held);
            assert_eq!(budget.held(), 0);
        }
    }

    #[test]
    fn an_oversized_amount_leaves_tiny_ones_and_the_smallest_waiter_goes_first() {
        let budget = Budget::new(MIB);
        let [first, large, small] = [1, 2, 3].map(|id| share(&budget, id));
        let oversized = first.try_take(5 * MIB);
        assert!(oversized.is_some() && small.try_take(TINY_BYTES).is_some());
        let mut waiting = [large.take(2 * MIB).boxed(), small.take(MIB).boxed()];
        assert!(waiting.iter_mut().all(|one| one.now_or_never().is_none()));
        drop(oversized);
        let [mut large, small] = waiting;
        assert!((&mut large).now_or_never().is_none());
        assert_eq!(small.now_or_never().unwrap().bytes(), MIB);
        assert!(large.now_or_never().is_some());
    }

    #[test]
    fn a_waiter_that_gives_up_leaves_nothing_behind() {
        let budget = Budget::new(MIB);
        let _all = share(&budget, 1).force(MIB);
        assert!(share(&budget, 2).take(MIB).now_or_never().is_none());
        assert!(budget.0.waiters.lock().is_empty());
    }

    #[test]
    fn many_cancelled_waiters_behind_a_live_one_are_skipped() {
        let budget = Budget::new(10 * MIB);
        let all = share(&budget, 1).force(10 * MIB);
        let own = share(&budget, 2);
        let mut live = own.take(MIB).boxed();
        assert!((&mut live).now_or_never().is_none());
        assert!((0..100_000).all(|_| own.take(MIB).now_or_never().is_none()));
        drop(all);
        assert!(live.now_or_never().is_some());
        assert_eq!(budget.held(), 0);
    }
}
