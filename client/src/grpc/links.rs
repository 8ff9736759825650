//! A connection pool with one connection per address.
//!
//! Every call looks up a connection, so the map is copy-on-write and lookups write no shared
//! memory.

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Idle connections are dropped when the pool reaches this size.
const LINKS_MAX: usize = 1024;

pub(super) struct Links<T> {
    known: ArcSwap<BTreeMap<String, Arc<T>>>,
    adding: Mutex<()>,
}

impl<T> Links<T> {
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
        let _only_one = self.adding.lock();
        let known = self.known.load();
        if let Some(link) = known.get(address) {
            return link.clone();
        }
        let link = Arc::new(make());
        let mut links = BTreeMap::from([(address.to_owned(), link.clone())]);
        for (address, link) in known.iter() {
            if known.len() < LINKS_MAX || Arc::strong_count(link) > 1 {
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
    fn threads_that_come_at_once_share_one_link() {
        let (links, made, together) = (Links::new(), AtomicUsize::new(0), Barrier::new(4));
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
    fn at_the_limit_only_links_in_use_stay() {
        let links = Links::new();
        let held = links.with("held", || 0, Arc::clone);
        for address in 1..LINKS_MAX {
            links.with(&address.to_string(), || address, |_| ());
        }
        assert_eq!(links.known.load().len(), LINKS_MAX);
        links.with("one more", || LINKS_MAX, |_| ());
        assert!(links.known.load().keys().eq(["held", "one more"]));
        assert!(links.with("held", || 1, |link| Arc::ptr_eq(link, &held)));
    }
}
