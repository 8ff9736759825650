//! Limits concurrent snapshots in one direction to `store.snapshots`. Repairs have as many again, so that slow moves
//! cannot keep them waiting.
//!
//! If the setting is lowered, running snapshots continue and new ones are rejected until the count
//! is below it.

use crate::config::Config;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// A semaphore whose capacity follows the setting. Cheap to clone.
#[derive(Clone)]
pub struct Slots {
    settings: watch::Receiver<Config>,
    repairs: Arc<AtomicUsize>,
    others: Arc<AtomicUsize>,
}

/// A permit, released on drop.
pub struct Slot(Arc<AtomicUsize>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Slots {
    pub fn new(settings: watch::Receiver<Config>) -> Self {
        Self {
            settings,
            repairs: Arc::default(),
            others: Arc::default(),
        }
    }

    pub fn try_acquire(&self, is_repair: bool) -> Option<Slot> {
        let count_max = self.settings.borrow().store.snapshots;
        let one_more = |taken| (taken < count_max).then_some(taken + 1);
        let counter = if is_repair {
            &self.repairs
        } else {
            &self.others
        };
        let taken = counter.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.ok().map(|_| Slot(counter.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_follows_the_setting() {
        let (settings, watch) = watch::channel(Config::default());
        let set_limit = |count| settings.send_modify(|config| config.store.snapshots = count);
        let slots = Slots::new(watch);
        set_limit(2);
        let (one, two) = (slots.try_acquire(false), slots.try_acquire(false));
        assert!(one.is_some() && two.is_some() && slots.try_acquire(false).is_none());
        assert!(slots.try_acquire(true).is_some(), "repairs have their own");
        set_limit(3);
        let three = slots.try_acquire(false);
        assert!(three.is_some());
        set_limit(1);
        drop((one, two));
        assert!(
            slots.try_acquire(false).is_none(),
            "the third is still running"
        );
        drop(three);
        assert!(slots.try_acquire(false).is_some());
    }
}
