//! A connection pool with one connection per address.
//!
//! Every call looks up a connection, so the map is copy-on-write and lookups write no shared
//! memory.

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Idle connections are dropped when the pool reaches this size.
const CONNECTIONS_MAX: usize = 1024;

pub(super) struct Pool<T> {
    known: ArcSwap<BTreeMap<String, Arc<T>>>,
    adding: Mutex<()>,
}

impl<T> Pool<T> {
    pub(super) fn new() -> Self {
        Self {
            known: ArcSwap::default(),
            adding: Mutex::new(()),
        }
    }

    /// Passes the connection for `address` to `call`, creating it with `make` if necessary.
    pub(super) fn with<R>(
        &self,
        address: &str,
        make: impl FnOnce() -> T,
        call: impl FnOnce(&Arc<T>) -> R,
    ) -> R {
        if let Some(link) = self.known.load().get(address) {
            return call(link);
        }
        call(&self.add(address, make))
    }

    fn add(&self, address: &str, make: impl FnOnce() -> T) -> Arc<T> {
        let _guard = self.adding.lock();
        let known = self.known.load();
        if let Some(link) = known.get(address) {
            return link.clone();
        }
        let link = Arc::new(make());
        let mut links = BTreeMap::from([(address.to_owned(), link.clone())]);
        for (address, link) in known.iter() {
            if known.len() < CONNECTIONS_MAX || Arc::strong_count(link) > 1 {
                links.insert(address.clone(), link.clone());
            }
        }
        self.known.store(Arc::new(links));
        link
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn concurrent_threads_share_one_connection() {
        let (links, made, together) = (Pool::new(), AtomicUsize::new(0), Barrier::new(4));
        let make = || {
            std::thread::yield_now();
            made.fetch_add(1, Ordering::Relaxed)
        };
        let call_all = || {
            for address in 0..200 {
                together.wait();
                links.with(&address.to_string(), make, |_| ());
            }
        };
        std::thread::scope(|threads| (0..4).for_each(|_| drop(threads.spawn(call_all))));
        assert_eq!(made.into_inner(), 200);
    }

    #[test]
    fn a_full_pool_drops_idle_connections() {
        let links = Pool::new();
        let held = links.with("held", || 0, Arc::clone);
        for address in 1..CONNECTIONS_MAX {
            links.with(&address.to_string(), || address, |_| ());
        }
        assert_eq!(links.known.load().len(), CONNECTIONS_MAX);
        links.with("one more", || CONNECTIONS_MAX, |_| ());
        assert!(links.known.load().keys().eq(["held", "one more"]));
        assert!(links.with("held", || 1, |link| Arc::ptr_eq(link, &held)));
    }
}
