//! Room for a response that cannot be refused, and that is therefore built only once it fits.
//!
//! | step | who | effect |
//! |---|---|---|
//! | [`Reservation::reserve`] | the call, with an estimate | The bytes count, but the client is not expected to read them. |
//! | [`Reservation::settle`] | the transport, with the real size | They count as unread until the transport drops them. |

use crate::budget::Held;
use crate::unsent::{Class, Outbox};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Smaller responses are not worth counting, and the transport's buffers limit them.
const COUNTED_BYTES_MIN: usize = 4096;

/// The room for the next response of one call. It is cheap to clone, and the default counts nothing.
#[derive(Clone, Debug, Default)]
pub struct Reservation(Option<Arc<Slot>>);

#[derive(Debug)]
struct Slot {
    outbox: Arc<Outbox>,
    reserved: Mutex<Option<Reserved>>,
}

#[derive(Debug)]
struct Reserved {
    held: Held,
    _tally: Tally,
}

/// Marks a connection as one that keeps shared bytes in memory, until this is dropped.
#[derive(Debug)]
pub struct Pinned {
    _tally: Option<Tally>,
}

/// Adds to one of the counters of a class, until it is dropped.
#[derive(Debug)]
struct Tally {
    outbox: Arc<Outbox>,
    bytes: usize,
    counter: fn(&Class) -> &AtomicUsize,
}

impl Tally {
    fn new(outbox: &Arc<Outbox>, bytes: usize, counter: fn(&Class) -> &AtomicUsize) -> Self {
        counter(outbox.class(bytes)).fetch_add(bytes, Relaxed);
        let outbox = outbox.clone();
        Self {
            outbox,
            bytes,
            counter,
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        (self.counter)(self.outbox.class(self.bytes)).fetch_sub(self.bytes, Relaxed);
    }
}

impl Slot {
    fn keep(&self, held: Held) {
        let _tally = Tally::new(&self.outbox, held.bytes(), |class| &class.reserved);
        *self.reserved.lock() = Some(Reserved { held, _tally });
    }
}

impl Reservation {
    pub fn new(outbox: &Arc<Outbox>) -> Self {
        Self(Some(Arc::new(Slot {
            outbox: outbox.clone(),
            reserved: Mutex::default(),
        })))
    }

    fn counting(&self, bytes: usize) -> Option<&Slot> {
        self.0.as_deref().filter(|_| bytes >= COUNTED_BYTES_MIN)
    }

    /// Returns whether it has room for at least `bytes` now. If not, it holds nothing.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        let Some(slot) = self.counting(bytes) else {
            return true;
        };
        let mut reserved = slot.reserved.lock();
        if reserved
            .as_ref()
            .is_some_and(|one| one.held.bytes() >= bytes)
        {
            return true;
        }
        // Two calls that each kept a part could wait for each other.
        *reserved = None;
        drop(reserved);
        slot.outbox
            .try_hold(bytes)
            .map(|held| slot.keep(held))
            .is_some()
    }

    /// Waits for room. That ends, because the connections in its way are closed.
    pub async fn reserve(&self, bytes: usize) {
        if !self.try_reserve(bytes)
            && let Some(slot) = self.counting(bytes)
        {
            let _waiting = Tally::new(&slot.outbox, bytes, |class| &class.waiting);
            slot.keep(slot.outbox.class(bytes).share.take(bytes).await);
        }
    }

    /// Changes the room to exactly `bytes`, whether or not they fit.
    pub fn resize(&self, bytes: usize) {
        if let Some(slot) = &self.0 {
            slot.keep(slot.outbox.hold(bytes));
        }
    }

    pub fn release(&self) {
        if let Some(slot) = &self.0 {
            *slot.reserved.lock() = None;
        }
    }

    /// Replaces the room by a response that exists. Returns `None` if that is not counted.
    pub fn settle(&self, bytes: usize) -> Option<Held> {
        let held = self.counting(bytes).map(|slot| slot.outbox.hold(bytes));
        self.release();
        held
    }

    /// Records that the connection has not read a response which another reservation of this size counts.
    pub fn pin(&self, bytes: usize) -> Pinned {
        let pin = |slot: &Slot| Tally::new(&slot.outbox, bytes, |class| &class.pinned);
        Pinned {
            _tally: self.counting(bytes).map(pin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Client, ClientId, Unsent};
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_waiting_response_closes_those_who_do_not_read_but_not_those_whose_response_is_being_built()
    {
        let unsent = Unsent::patient(36 * MIB);
        let clients = [1, 2, 3, 4].map(|id| Client::new(ClientId(id)));
        let [building, silent, sharing, waiting] = clients
            .each_ref()
            .map(|client| Reservation::new(&unsent.open(client)));
        assert!(building.try_reserve(8 * MIB));
        let unread = silent.settle(9 * MIB);
        let _pinned = sharing.pin(8 * MIB);
        let closed = || clients.each_ref().map(|one| one.close_reason().is_some());
        (0..100).for_each(|_| unsent.sweep());
        assert_eq!(closed(), [false; 4]);

        let mut room = waiting.reserve(8 * MIB).boxed();
        assert!((&mut room).now_or_never().is_none());
        unsent.sweep();
        assert_eq!(closed(), [false, true, true, false]);
        drop(unread);
        assert!(room.now_or_never().is_some());
        assert_eq!(unsent.held(), 16 * MIB);
        assert!(waiting.settle(100).is_none());
        drop(building);
        assert_eq!(unsent.held(), 0);
    }
}
