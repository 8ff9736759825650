//! Store liveness: one heartbeat between stores replaces the Raft heartbeats of all hibernating
//! regions.
//!
//! The first Raft worker sends and receives the heartbeats. Every worker consults this table before
//! it relies on a hibernating leader. The table has one entry for each store ever heard from.
//!
//! A heartbeat shows that the process runs and that its disk is not stalled. It renews no lease,
//! because that needs a quorum of the region.

use arc_swap::ArcSwap;
use imbl::OrdMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

/// Ticks between liveness heartbeats.
pub const TICKS: u64 = 3;
/// The time without a heartbeat after which a store counts as down.
pub const SILENT_MAX: Duration = Duration::from_secs(2);
/// The shorter timeout that applies while a request waits: a few heartbeats, about one election
/// timeout.
pub const SILENT_MAX_ASKED: Duration = Duration::from_millis(900);

#[derive(Debug)]
struct Pulse {
    boot_id: AtomicU64,
    last: AtomicU64,
}

/// The last heartbeat of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// Changes whenever the store's process restarts.
    pub boot_id: u64,
    /// The time since the heartbeat.
    pub silence: Duration,
}

/// The last heartbeat of every other store.
#[derive(Debug, Default)]
pub struct Beats(ArcSwap<OrdMap<StoreId, Arc<Pulse>>>);

impl Beats {
    pub fn heard(&self, store: StoreId, boot_id: u64, now: Moment) {
        if let Some(known) = self.0.load().get(&store) {
            known.boot_id.store(boot_id, Ordering::Relaxed);
            known.last.fetch_max(now.0, Ordering::Relaxed);
            return;
        }
        let pulse = Arc::new(Pulse {
            boot_id: boot_id.into(),
            last: now.0.into(),
        });
        self.0.rcu(|stores| stores.update(store, pulse.clone()));
    }

    /// Returns `None` if the store has never sent a heartbeat.
    pub fn of(&self, store: StoreId, now: Moment) -> Option<Beat> {
        self.0.load().get(&store).map(|pulse| pulse.at(now))
    }

    pub fn all(&self, now: Moment) -> Vec<(StoreId, Beat)> {
        let stores = self.0.load();
        let all = stores.iter().map(|(store, pulse)| (*store, pulse.at(now)));
        all.collect()
    }

    pub fn lives(&self, store: StoreId, now: Moment) -> bool {
        self.of(store, now)
            .is_some_and(|beat| beat.silence < SILENT_MAX)
    }
}

impl Pulse {
    fn at(&self, now: Moment) -> Beat {
        Beat {
            boot_id: self.boot_id.load(Ordering::Relaxed),
            silence: now.since(Moment(self.last.load(Ordering::Relaxed))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_lives_as_long_as_it_is_heard() {
        let (beats, store) = (Beats::default(), StoreId(4));
        let at = |ms: u64| Moment(0).after(Duration::from_millis(ms));
        assert!(!beats.lives(store, at(0)));
        beats.heard(store, 7, at(100));
        beats.heard(store, 7, at(400));
        assert!(beats.lives(store, at(2300)));
        assert!(!beats.lives(store, at(2400)));
        beats.heard(store, 8, at(5000));
        let silence = Duration::from_millis(1000);
        let beat = Beat {
            boot_id: 8,
            silence,
        };
        assert_eq!(beats.all(at(6000)), [(store, beat)]);
    }
}
