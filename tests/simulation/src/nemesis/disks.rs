//! Disk faults on stores: corrupt SST files and lost disks.
//!
//! Corruption is latent until a read finds it, or a compaction does and restarts the process. The
//! store then reports the affected regions, loses those replicas and deletes the file, after which
//! it can receive replicas again.
//!
//! A lost disk is a power loss after which both engines are empty. A simulated operator repeats
//! `ctl store remove` until PD accepts it. The machine registers under a new id once its address is
//! free, and the old store becomes a tombstone when its regions are repaired.
//!
//! Three replicas tolerate only one loss. Only one store at a time is therefore corrupt or being
//! replaced, and only if all its regions have a quorum without it. Losing disks also requires that
//! all stores are running, that the quorum is caught up, and that no membership change is in
//! progress.

use crate::fault::{Action, FileRange};
use crate::machine::Machine;
use crate::store::StoreHost;
use crate::world::World;
use bytes::Bytes;
use std::time::Duration;
use yadkv_engine::CorruptFile;
use yadkv_placement_core::cluster::is_drained;
use yadkv_placement_core::{AdminCommand, StoreCommand};
use yadkv_proto::codec;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Store, StoreState};
use yadkv_storage_core::raftstore::peer;
use yadkv_storage_core::region::layout::{RAW, RAW2};
use yadkv_storage_core::region::records;

/// The bounds of corrupt ranges: workload keys, keys between them, and one after all of them.
const KEYS: [&str; 12] = [
    "", "a", "b", "c", "h", "i", "k", "n", "p", "q", "r", "\u{7f}",
];
/// The raw key prefix of keyspace DEFAULT.
const PREFIX: &str = "r\0\0\0";
/// The retry interval for removing a store.
const ADMIN_RETRY: Duration = Duration::from_secs(1);

fn corrupt_file(range: FileRange, name: String) -> CorruptFile {
    let stored = |key: &str| {
        if range.v2 {
            codec::encode(format!("{PREFIX}{key}").as_bytes())
        } else {
            Bytes::copy_from_slice(key.as_bytes())
        }
    };
    CorruptFile {
        name,
        family: if range.v2 { RAW2 } else { RAW },
        first: stored(range.first),
        last: stored(range.last),
    }
}

impl World {
    /// Corrupts one to three files on one store, sometimes with a power loss of any server.
    pub(super) fn inject_corruption(&mut self) {
        let store = self.below(self.stores.len() as u64) as usize;
        let mut at = Duration::ZERO;
        for _ in 0..=self.below(3) {
            let file_range = self.any_file_range();
            self.later(at, Action::Corrupt(store, file_range));
            let merged = at + self.millis(500, 12_000);
            self.later(merged, Action::CompactData(store));
            at += self.millis(0, 2500);
        }
        if self.chance(400) {
            let machine = match self.below(2) {
                0 => Machine::Store(store),
                _ => self.any_server(),
            };
            let (when, downtime) = (self.millis(0, 4000), self.millis(10, 600));
            self.later(when, Action::PowerLoss(machine, downtime));
        }
    }

    fn any_file_range(&self) -> FileRange {
        let keys = KEYS.len() as u64;
        let (one, length) = match self.below(10) {
            // A single key, or two adjacent ones.
            0..=4 => (1 + self.below(keys - 2), self.below(2)),
            5..=8 => (self.below(keys), self.below(keys)),
            _ => (0, keys),
        };
        let last = (one + length).min(keys - 1);
        FileRange {
            v2: self.chance(400),
            first: KEYS[one as usize],
            last: KEYS[last as usize],
        }
    }

    pub(super) fn inject_disk_loss(&mut self) {
        let store = self.below(self.stores.len() as u64) as usize;
        let down = self.millis(50, 3000);
        self.at_once(Action::LoseDisks(store, down));
    }

    pub(super) fn corrupt(&mut self, store: usize, file_range: FileRange) {
        if self.has_corruption_except(Some(store)) || self.is_replacing() || !self.can_spare(store)
        {
            return;
        }
        let number = self.scheduler.lock().id();
        let file = corrupt_file(file_range, format!("{number:06}.sst"));
        self.stores[store].kv.corrupt(file);
    }

    /// Returns whether every region on a store has a quorum of initialised voters elsewhere. A
    /// region that is still recovering from earlier corruption does not.
    fn can_spare(&self, store: usize) -> bool {
        let others = || self.stores.iter().filter(|host| host.number != store);
        // A store that is down returns with its data, which excludes regions from splits that it
        // has not applied.
        let has_data = |host: &StoreHost, id| {
            let applied = records::load_apply_state(&host.kv, id);
            applied.is_ok_and(|applied| applied.is_some_and(|applied| applied.index.0 > 0))
        };
        let exists = |id: RegionId, peer: &Peer| {
            others().any(|host| {
                let is_member = host.runs().is_none_or(|running| {
                    let mut workers = running.workers.iter();
                    let found = workers.find_map(|worker| worker.worker.peer(id));
                    found.is_some_and(|found| found.view().peer().id == peer.id)
                });
                is_member && has_data(host, id)
            })
        };
        let Some(running) = self.stores[store].runs() else {
            return false;
        };
        let peers = running.workers.iter().flat_map(|one| one.worker.peers());
        peers.chain(self.unapplied_splits(store)).all(|peer| {
            let members = peer.view().region().peers.iter();
            let voters: Vec<_> = members
                .filter(|member| member.role() != PeerRole::Learner)
                .collect();
            let elsewhere = voters.iter().filter(|voter| exists(peer.id(), voter));
            elsewhere.count() * 2 > voters.len()
        })
    }

    /// Returns whether any store other than `store` has corrupt data.
    pub(super) fn has_corruption_except(&self, store: Option<usize>) -> bool {
        let mut others = self.stores.iter().filter(|host| Some(host.number) != store);
        others.any(|host| !host.kv.all_corrupt_files().is_empty())
    }

    /// Lets a compaction find latent corruption, which stops the engine and restarts the process.
    pub(super) fn compact_data(&mut self, store: usize) {
        if self.now() < self.faults_until && self.stores[store].kv.detect_corruption() {
            let soon = Duration::from_millis(200);
            self.take_down(Machine::Store(store), false, soon);
        }
    }

    /// Returns whether a store that lost its disks is still being replaced.
    pub fn is_replacing(&self) -> bool {
        let lost: Vec<u64> = self.scheduler.lock().lost_stores.iter().copied().collect();
        lost.into_iter().any(|id| !self.is_tombstone(id))
    }

    /// Returns whether at least one PD member is running, and all running members have the store as
    /// a tombstone.
    pub fn is_tombstone(&self, store: u64) -> bool {
        let running = self.pds.iter().filter_map(|host| host.process.as_ref());
        let states = running.map(|process| {
            let stores = process.member.cluster().stores();
            stores.get(&StoreId(store)).map(|store| store.state())
        });
        let states: Vec<_> = states.collect();
        let is_tombstone = |state: &Option<StoreState>| *state == Some(StoreState::Tombstone);
        !states.is_empty() && states.iter().all(is_tombstone)
    }

    pub(super) fn lose_disks(&mut self, store: usize, down: Duration) {
        if !self.can_lose_disks(store) {
            return;
        }
        let record = records::store_record(&self.stores[store].kv);
        let Ok(Some(record)) = record else { return };
        let machine = Machine::Store(store);
        self.kill(machine, true);
        self.stores[store].lose_disks();
        {
            let mut scheduler = self.scheduler.lock();
            scheduler.lost_stores.insert(record.store_id);
            crate::note!(
                scheduler,
                "{machine}, store {}, has lost its disks",
                record.store_id
            );
        }
        self.follow(down, Action::Boot(machine));
        self.follow(down, Action::RemoveStore(record.store_id));
    }

    /// Returns whether the store's disks can be lost without losing data.
    fn can_lose_disks(&self, store: usize) -> bool {
        let down = self.stores.iter().any(|host| host.runs().is_none());
        if down || self.has_corruption_except(None) || self.is_replacing() {
            return false;
        }
        let Some(running) = self.stores[store].runs() else {
            return false;
        };
        let peers = running.workers.iter().flat_map(|one| one.worker.peers());
        let mut peers = peers.chain(self.unapplied_splits(store));
        peers.all(|peer| self.has_majority_without(peer.id(), store))
    }

    /// Returns other stores' replicas of regions that list this store as a member, but whose split
    /// it has not applied.
    fn unapplied_splits(&self, store: usize) -> impl Iterator<Item = &peer::Peer> {
        let here = self.stores[store].runs();
        let counts = move |peer: &&peer::Peer| {
            let mut members = peer.view().region().peers.iter();
            here.is_some_and(|here| {
                let mut workers = here.workers.iter();
                members.any(|member| member.store_id == here.store.0)
                    && workers.all(|one| one.worker.peer(peer.id()).is_none())
            })
        };
        let running = self.stores.iter().filter_map(StoreHost::runs);
        let workers = running.flat_map(|running| &running.workers);
        workers.flat_map(|one| one.worker.peers()).filter(counts)
    }

    /// Returns whether a region has a quorum of caught-up voters on other stores.
    fn has_majority_without(&self, region: RegionId, store: usize) -> bool {
        let host = |number: usize| {
            let running = self.stores[number].runs()?;
            let mut workers = running.workers.iter();
            workers.find_map(|worker| worker.worker.peer(region))
        };
        let Some(leader) = self.leader(region.0).and_then(host) else {
            return false;
        };
        let members = leader.view().region().peers.iter();
        let voters: Vec<&Peer> = members
            .filter(|peer| peer.role() == PeerRole::Voter)
            .collect();
        let node = leader.node();
        let has_all = |peer: &Peer| {
            let matched = node.matched(PeerId(peer.id));
            peer.id == leader.view().peer().id || matched >= Some(node.commit())
        };
        let whole = |peer: &&&Peer| {
            let mut others = (0..self.stores.len()).filter(|number| *number != store);
            others.any(|number| {
                host(number).is_some_and(|replica| {
                    let applies = replica.applied().index.0 > 0;
                    replica.view().peer().id == peer.id && applies && has_all(peer)
                })
            })
        };
        let elsewhere = voters.iter().filter(whole).count();
        let changes = leader.node().is_joint() || leader.node().has_pending_conf_change();
        !changes && elsewhere * 2 > voters.len()
    }

    /// Asks PD to remove a store that lost its disks, and retries until PD accepts.
    pub(super) fn remove_store(&mut self, store: u64) {
        if let Some(leader) = self.pd_leader() {
            let process = self.pds[leader].process.as_ref();
            let stores = process.map(|process| process.member.cluster().stores());
            let known = stores.and_then(|stores| stores.get(&StoreId(store)));
            let leaves = |known: &Store| known.state() != StoreState::Up && !is_drained(known);
            if known.is_some_and(leaves) {
                return;
            }
            let order = AdminCommand::Store(StoreId(store), StoreCommand::Remove);
            self.pds[leader].order(&self.scheduler, order);
        }
        self.follow(ADMIN_RETRY, Action::RemoveStore(store));
    }
}
