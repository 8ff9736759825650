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
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

/// Ticks between liveness heartbeats.
pub const HEARTBEAT_TICKS: u64 = 3;
/// The time without a heartbeat after which a store counts as down.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// The shorter timeout that applies while a request waits: a few heartbeats, about one election
/// timeout.
pub const URGENT_TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Debug)]
struct Entry {
    boot_id: AtomicU64,
    last: AtomicU64,
    reaches_pd: AtomicBool,
    is_disk_full: AtomicBool,
    log_share: AtomicU64,
}

/// The last heartbeat of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastHeartbeat {
    /// Changes whenever the store's process restarts.
    pub boot_id: u64,
    /// The time since the heartbeat.
    pub age: Duration,
}

/// The last heartbeat of every other store.
#[derive(Debug, Default)]
pub struct StoreLiveness {
    stores: ArcSwap<OrdMap<StoreId, Arc<Entry>>>,
    /// This store's own contact with PD. Both are false while it comes and goes.
    reaches_pd: AtomicBool,
    lacks_pd: AtomicBool,
}

/// How a store's calls to PD have fared over the last seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PdContact {
    Steady,
    Unsteady,
    Lost,
}

impl StoreLiveness {
    pub fn record_heartbeat(&self, store: StoreId, boot_id: u64, now: Moment) {
        if let Some(known) = self.stores.load().get(&store) {
            known.boot_id.store(boot_id, Ordering::Relaxed);
            known.last.fetch_max(now.0, Ordering::Relaxed);
            return;
        }
        let entry = Arc::new(Entry {
            boot_id: boot_id.into(),
            last: now.0.into(),
            reaches_pd: false.into(),
            is_disk_full: false.into(),
            log_share: 0.into(),
        });
        self.stores
            .rcu(|stores| stores.update(store, entry.clone()));
    }

    /// Returns `None` if the store has never sent a heartbeat.
    pub fn get(&self, store: StoreId, now: Moment) -> Option<LastHeartbeat> {
        self.stores.load().get(&store).map(|entry| entry.at(now))
    }

    pub fn all(&self, now: Moment) -> Vec<(StoreId, LastHeartbeat)> {
        let stores = self.stores.load();
        let all = stores.iter().map(|(store, entry)| (*store, entry.at(now)));
        all.collect()
    }

    /// Records what a store's last heartbeat says about its contact with PD.
    pub fn set_reaches_pd(&self, store: StoreId, reaches: bool) {
        if let Some(known) = self.stores.load().get(&store) {
            known.reaches_pd.store(reaches, Ordering::Relaxed);
        }
    }

    pub fn set_disk_full(&self, store: StoreId, is_full: bool) {
        if let Some(known) = self.stores.load().get(&store) {
            known.is_disk_full.store(is_full, Ordering::Relaxed);
        }
    }

    /// Returns whether another store's last heartbeat has said that its disk is full.
    pub fn is_disk_full(&self, store: StoreId) -> bool {
        let stores = self.stores.load();
        stores
            .get(&store)
            .is_some_and(|known| known.is_disk_full.load(Ordering::Relaxed))
    }

    pub fn set_log_share(&self, store: StoreId, bytes: u64) {
        if let Some(known) = self.stores.load().get(&store) {
            known.log_share.store(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the live stores whose last heartbeat has said that their Raft logs must shrink, with the bytes that each log
    /// may keep there.
    pub fn log_shares(&self, now: Moment) -> BTreeMap<StoreId, u64> {
        let stores = self.stores.load();
        let live = stores
            .iter()
            .filter(|(_, known)| known.at(now).age < TIMEOUT);
        let shares = live.map(|(store, known)| (*store, known.log_share.load(Ordering::Relaxed)));
        shares.filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// Returns whether another store is alive and has steady contact with PD.
    pub fn reaches_pd(&self, store: StoreId, now: Moment) -> bool {
        let stores = self.stores.load();
        stores.get(&store).is_some_and(|known| {
            known.reaches_pd.load(Ordering::Relaxed) && known.at(now).age < URGENT_TIMEOUT
        })
    }

    pub fn set_pd_contact(&self, contact: PdContact) {
        self.reaches_pd
            .store(contact == PdContact::Steady, Ordering::Relaxed);
        self.lacks_pd
            .store(contact == PdContact::Lost, Ordering::Relaxed);
    }

    /// Returns this store's own contact with PD.
    pub fn pd_contact(&self) -> PdContact {
        if self.lacks_pd.load(Ordering::Relaxed) {
            PdContact::Lost
        } else if self.reaches_pd.load(Ordering::Relaxed) {
            PdContact::Steady
        } else {
            PdContact::Unsteady
        }
    }

    pub fn is_alive(&self, store: StoreId, now: Moment) -> bool {
        self.get(store, now)
            .is_some_and(|heartbeat| heartbeat.age < TIMEOUT)
    }
}

impl Entry {
    fn at(&self, now: Moment) -> LastHeartbeat {
        LastHeartbeat {
            boot_id: self.boot_id.load(Ordering::Relaxed),
            age: now.since(Moment(self.last.load(Ordering::Relaxed))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_is_alive_while_heartbeats_arrive() {
        let (liveness, store) = (StoreLiveness::default(), StoreId(4));
        let at = |ms: u64| Moment(0).after(Duration::from_millis(ms));
        assert!(!liveness.is_alive(store, at(0)));
        liveness.record_heartbeat(store, 7, at(100));
        liveness.record_heartbeat(store, 7, at(400));
        assert!(liveness.is_alive(store, at(2300)));
        assert!(!liveness.is_alive(store, at(2400)));
        liveness.record_heartbeat(store, 8, at(5000));
        let age = Duration::from_millis(1000);
        let heartbeat = LastHeartbeat { boot_id: 8, age };
        assert_eq!(liveness.all(at(6000)), [(store, heartbeat)]);
    }
}
