//! Which replicas get ticks, and what wakes the others: regions with nothing to do rest ([`crate::peer`], sleep).
//!
//! *Life of a tick*: replicas that are awake get it → other stores are looked at: has one fallen silent, or started anew? → those
//! that rest and relied on it are woken, a few with each tick → reports of those that rest are due now and then.
//!
//! *Why few at a time*: a moment without network lets a hundred thousand regions miss their leaders at once. Most of them
//! need not have been woken when it is over; and all elections together would be the next reason for silence. Whom somebody
//! asks for goes first.
//!
//! *Limits*: [`WAKE_MIN`] a tick, and so many that all are awake within [`WAKE_TICKS`]. In a crowded worker ([`crate::thrift`]) whatever
//! is due in a follower that hears its leader waits for up to three ticks; an election does not.
//!
//! *Next stop*: [`crate::beats`].

use super::{PREFETCHED, Worker};
use crate::beats::{Beat, SILENT_MAX, TICKS};
use crate::disk_space::DiskSpace;
use crate::peer::Peer;
use crate::planted::{self, Planted};
use crate::records::StoreError;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{self, Envelope};

/// Fewest replicas woken with a tick.
const WAKE_MIN: usize = 100;
/// Ticks until the last one is.
const WAKE_TICKS: usize = 50;
/// A crowded worker looks after followers that hear their leaders once in so many ticks. Fewer: less is spared; more: what is
/// due in them waits longer.
const CROWDED_TICKS: u64 = 4;
/// Ticks between two looks at which stores have replicas of the same regions.
const NEIGHBOUR_TICKS: u64 = 50;

/// Who rests, and on whom it relies.
#[derive(Debug, Default)]
pub(super) struct Sleepers {
    /// All others.
    awake: BTreeSet<RegionId>,
    /// When each of them is looked after.
    due: BTreeSet<(Moment, RegionId)>,
    /// To be woken, if that is still needed then.
    waking: VecDeque<RegionId>,
    /// Other stores, and whether they were alive.
    stores: BTreeMap<StoreId, (u64, bool)>,
    /// Stores with replicas of the same regions.
    neighbours: BTreeSet<StoreId>,
    /// How many were woken because of another store.
    woken: usize,
    ticks: u64,
}

impl Sleepers {
    /// A replica gets ticks from now on.
    pub(super) fn wake(&mut self, region: RegionId) {
        self.awake.insert(region);
    }

    /// How many do; one that has gone counts until the next tick.
    pub(super) fn count_awake(&self) -> usize {
        self.awake.len()
    }
}

impl Worker {
    /// The replicas that get ticks: nobody waits for any other.
    pub(super) fn awake(&self) -> impl Iterator<Item = &Peer> {
        let awake = self.sleepers.awake.iter();
        awake.filter_map(|region| self.peer(*region))
    }

    /// How many replicas rest.
    pub fn resting(&self) -> usize {
        self.peers.len() - self.awake().count()
    }

    /// How many replicas were woken so far because another store was silent, or had started anew.
    pub fn woken_for_others(&self) -> usize {
        self.sleepers.woken
    }

    /// Somebody wants something of a region: its replica here is awake from now on.
    pub(super) fn rouse(&mut self, region: RegionId, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region)
            && peer.wake(now.moment)
        {
            self.sleepers.wake(region);
            self.touched.push(region);
        }
    }

    /// Regions that rest, and that their leaders have to look at.
    pub(super) fn rouse_all(&mut self, wanted: impl Fn(&Peer) -> bool, now: Now) {
        let peers = self.peers();
        let resting = peers.filter(|peer| peer.rests() && wanted(peer));
        let resting: Vec<RegionId> = resting.map(Peer::id).collect();
        resting
            .into_iter()
            .for_each(|region| self.rouse(region, now));
    }

    /// One tick of Raft time.
    pub(super) fn tick(&mut self, now: Now) -> Result<(), StoreError> {
        self.sleepers.ticks += 1;
        self.thrift.tick();
        self.beat(now.moment);
        let cramped = self.hangs || self.disk_space != DiskSpace::Plenty;
        if cramped || self.leaves {
            self.rouse_all(Peer::is_leader, now);
        }
        self.watch_stores(now);
        self.ask_for_remains(now.moment);
        let mut awake: Vec<RegionId> = self.sleepers.awake.iter().copied().collect();
        if self.thrift.is_crowded() && !self.sleepers.ticks.is_multiple_of(CROWDED_TICKS) {
            awake.retain(|region| {
                let peer = self.peers.get_mut(region);
                !peer.is_some_and(|peer| peer.count_tick())
            });
        }
        for (at, &region) in awake.iter().enumerate() {
            if at.is_multiple_of(PREFETCHED) {
                self.prefetch(awake[at..].iter().copied());
            }
            let Some(peer) = self.peers.get_mut(&region) else {
                self.sleepers.awake.remove(&region);
                continue;
            };
            if let Some(reason) = peer.node().damage() {
                return Err(StoreError::Region { region, reason });
            }
            peer.set_cramped(cramped);
            peer.set_leaving(self.leaves);
            peer.tick(now, &self.shared.config, &mut self.effects);
            if peer.wants_round(&self.shared.config) {
                self.touched.push(region);
            }
            if peer.waits_for().is_some() {
                self.watch_merge(region, now);
            }
            self.note_rest(region);
        }
        self.look_after_sleepers(now);
        self.expire_lock_waits(now.moment);
        if planted::is(Planted::BeatsRenewLeases) {
            let resting = self.peers.values().filter(|peer| peer.rests());
            resting.for_each(|peer| peer.renew_by_beats(now.moment));
        }
        Ok(())
    }

    /// A command joins a lock's wait queue without passing through the worker, so its region may be hibernating.
    fn expire_lock_waits(&self, now: Moment) {
        let is_skipped = |region| {
            planted::is(Planted::WaitOutlivesHibernation) && !self.sleepers.awake.contains(&region)
        };
        for view in self.shared.directory.contended() {
            if self.shard.owns(view.id()) && !is_skipped(view.id()) {
                view.latches().expire(now);
            }
        }
    }

    /// A replica may have begun to rest.
    pub(super) fn note_rest(&mut self, region: RegionId) {
        let resting = self.peers.get(&region).filter(|peer| peer.rests());
        if let Some(peer) = resting
            && self.sleepers.awake.remove(&region)
        {
            let due = peer.looked_after_at(&self.shared.config);
            self.sleepers.due.insert((due, region));
        }
    }

    /// Those that rest report as often as others.
    fn look_after_sleepers(&mut self, now: Now) {
        while let Some((due, region)) = self.sleepers.due.first().copied()
            && due <= now.moment
        {
            self.sleepers.due.pop_first();
            let Some(peer) = self.peers.get_mut(&region).filter(|peer| peer.rests()) else {
                continue;
            };
            if peer.look_after(now, &self.shared.config, &mut self.effects) {
                self.rouse(region, now);
            } else {
                let next = peer.looked_after_at(&self.shared.config);
                self.sleepers.due.insert((next, region));
            }
        }
    }

    /// Tells other stores that this one is alive: not while its disk hangs, for then others have to lead.
    fn beat(&mut self, now: Moment) {
        let ticks = self.sleepers.ticks;
        if self.shard.number != 0 || self.hangs {
            return;
        }
        if ticks % NEIGHBOUR_TICKS == 1 {
            let views = self.shared.directory.all();
            let peers = views.iter().flat_map(|view| &view.region().peers);
            let stores = peers.map(|peer| StoreId(peer.store_id));
            let own = self.shared.store;
            self.sleepers.neighbours = stores.filter(|store| *store != own).collect();
        }
        if ticks % TICKS != 1 {
            return;
        }
        let at = |store: StoreId| metapb::Peer {
            store_id: store.0,
            ..metapb::Peer::default()
        };
        for store in &self.sleepers.neighbours {
            self.effects.send.push(Envelope {
                from: Some(at(self.shared.store)),
                to: Some(at(*store)),
                beat: Some(yadkvpb::Beat {
                    boot_id: self.shared.boot_id,
                }),
                ..Envelope::default()
            });
        }
        // Its own regions have a majority if it is one.
        let (store, boot_id) = (self.shared.store, self.shared.boot_id);
        self.shared.directory.beats().heard(store, boot_id, now);
    }

    /// Wakes those that relied on a store which is gone, or another one now.
    fn watch_stores(&mut self, now: Now) {
        let mut lost = false;
        for (store, Beat { boot_id, silence }) in self.shared.directory.beats().all(now.moment) {
            let lives = silence < SILENT_MAX;
            let before = self.sleepers.stores.insert(store, (boot_id, lives));
            lost |= before.is_some_and(|(life, lived)| (lived && !lives) || life != boot_id);
        }
        if lost {
            let resting = self.peers();
            let resting = resting.filter(|peer| peer.has_to_wake(now.moment));
            self.sleepers.waking = resting.map(Peer::id).collect();
        }
        let most = WAKE_MIN.max(self.peers.len() / WAKE_TICKS);
        for _ in 0..most {
            let Some(region) = self.sleepers.waking.pop_front() else {
                break;
            };
            let peer = self.peers.get(&region);
            if peer.is_some_and(|peer| peer.has_to_wake(now.moment)) {
                self.sleepers.woken += 1;
                self.rouse(region, now);
            }
        }
    }
}
