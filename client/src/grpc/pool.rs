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
        if let Some(connection) = self.known.load().get(address) {
            return call(connection);
        }
        call(&self.add(address, make))
    }

    fn add(&self, address: &str, make: impl FnOnce() -> T) -> Arc<T> {
        let _guard = self.adding.lock();
        let known = self.known.load();
        if let Some(connection) = known.get(address) {
            return connection.clone();
        }
        let connection = Arc::new(make());
        let mut pool = BTreeMap::from([(address.to_owned(), connection.clone())]);
        for (address, connection) in known.iter() {
            if known.len() < CONNECTIONS_MAX || Arc::strong_count(connection) > 1 {
                pool.insert(address.clone(), connection.clone());
            }
        }
        self.known.store(Arc::new(pool));
        connection
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn concurrent_threads_share_one_connection() {
        let (pool, made, together) = (Pool::new(), AtomicUsize::new(0), Barrier::new(4));
        let make = || {
            std::thread::yield_now();
            made.fetch_add(1, Ordering::Relaxed)
        };
        let call_all = || {
            for address in 0..200 {
                together.wait();
                pool.with(&address.to_string(), make, |_| ());
            }
        };
        std::thread::scope(|threads| (0..4).for_each(|_| drop(threads.spawn(call_all))));
        assert_eq!(made.into_inner(), 200);
    }

    #[test]
    fn a_full_pool_drops_idle_connections() {
        let pool = Pool::new();
        let held = pool.with("held", || 0, Arc::clone);
        for address in 1..CONNECTIONS_MAX {
            pool.with(&address.to_string(), || address, |_| ());
        }
        assert_eq!(pool.known.load().len(), CONNECTIONS_MAX);
        pool.with("one more", || CONNECTIONS_MAX, |_| ());
        assert!(pool.known.load().keys().eq(["held", "one more"]));
        assert!(pool.with("held", || 1, |connection| Arc::ptr_eq(connection, &held)));
    }
}
