//! The mistakes with stores and their directories.

use super::Run;
use crate::fault::Action;
use crate::machine::Machine;
use crate::recovery::clients::{LETTERS, connect};
use crate::recovery::returns::start_once;
use crate::run::finish;
use crate::store::StoreHost;
use bytes::Bytes;
use futures::future::join_all;
use std::ops::ControlFlow;
use std::time::Duration;
use yadkv_engine::{Direction, Engine};
use yadkv_placement_core::AdminCommand;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_storage_core::region::layout::RAW;

/// Longer than any recovery.
const PAUSE: Duration = Duration::from_secs(100);
/// Longer than two checks for stale replicas.
const HESITATION: Duration = Duration::from_secs(25);
const MOVE_ATTEMPTS_MAX: usize = 90;

impl Run {
    /// Returns the key of one of the writers.
    fn pick_key(&mut self) -> [u8; 2] {
        [self.random.pick(&LETTERS) as u8, b'1']
    }

    fn region_of(&self, key: &[u8]) -> Option<Region> {
        self.regions()
            .into_iter()
            .find(|region| KeyRange::of(region).contains(key))
    }

    /// Returns the machines of a key's replicas in a random order.
    fn machines_of(&mut self, key: &[u8]) -> Result<Vec<usize>, String> {
        let region = self.region_of(key).ok_or("PD has no leader")?;
        let mut machines = Vec::from_iter(0..self.world.stores.len());
        machines.retain(|number| {
            region
                .peers
                .iter()
                .any(|peer| peer.store_id == self.store_id(*number))
        });
        let first = self.random.below(machines.len() as u64);
        machines.rotate_left(first as usize);
        Ok(machines)
    }

    pub(super) fn start_stale_store(&mut self) -> Result<(), String> {
        let key = self.pick_key();
        let stale = self.machines_of(&key)?[0];
        self.destroy(Machine::Store(stale));
        // The region may keep another part of its range on that store.
        if self.random.chance(500) {
            self.world.act(Action::Split(b"h"));
        }
        self.replace_replica(&key, self.store_id(stale))?;
        let lost = self.machines_of(&key)?;
        lost.iter()
            .for_each(|number| self.destroy(Machine::Store(*number)));
        let disaster = self.disaster(false, lost);
        let endangered = self.endangered_without(&disaster.lost_ids);
        self.world.destroyed.remove(&Machine::Store(stale));
        self.world.boot(Machine::Store(stale));
        self.held.clear();
        let kv = self.world.stores[stale].kv.clone();
        let visit = &mut |key: &[u8], _: &[u8]| {
            self.held.insert(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        };
        kv.snapshot()
            .scan(RAW, b"", b"", Direction::Forward, visit)
            .map_err(|error| error.to_string())?;
        self.wait(HESITATION)?;
        self.recover(&disaster, &endangered)
    }

    /// Has PD move a key's replica off a store.
    fn replace_replica(&mut self, key: &[u8], from: u64) -> Result<(), String> {
        for _ in 0..MOVE_ATTEMPTS_MAX {
            self.wait(Duration::from_secs(1))?;
            let (Some(region), Some(leader)) = (self.region_of(key), self.world.pd_leader()) else {
                continue;
            };
            let has = |id: u64| region.peers.iter().any(|peer| peer.store_id == id);
            if !has(from)
                && region.peers.len() == 3
                && region
                    .peers
                    .iter()
                    .all(|peer| peer.role() == PeerRole::Voter)
            {
                return Ok(());
            }
            // PD may have begun to move a replica there, and would wait minutes for it.
            let is_learner_there =
                |peer: &Peer| peer.store_id == from && peer.role() == PeerRole::Learner;
            if region.peers.iter().any(is_learner_there) {
                let id = RegionId(region.id);
                for order in [
                    AdminCommand::Cancel(id),
                    AdminCommand::RemovePeer(id, StoreId(from)),
                ] {
                    self.world.pds[leader].order(&self.world.scheduler, order);
                }
            }
            let mut ids = (0..self.world.stores.len()).map(|number| self.store_id(number));
            if let Some(to) = ids.find(|id| !has(*id) && *id != from) {
                let order = AdminCommand::MovePeer(RegionId(region.id), StoreId(from), StoreId(to));
                self.world.pds[leader].order(&self.world.scheduler, order);
            }
        }
        Err(format!(
            "PD does not replace the replica on store {from}: {:?}",
            self.region_of(key)
        ))
    }

    /// The resumed stores reach PD and a client with old routes, but not the surviving stores.
    pub(super) fn resume_lost_stores(&mut self) -> Result<(), String> {
        let round = self.world.events;
        let keys = LETTERS.map(|letter| Bytes::from(format!("{letter}-{round}")));
        let stale_client = connect(&mut self.world, 1)?;
        let client = stale_client.clone();
        let wanted = keys.clone();
        finish(&mut self.world, "caching the routes", async move {
            // Only the routes matter.
            let raw = client.raw();
            join_all(wanted.into_iter().map(|key| raw.get(key))).await;
            Ok(())
        })?;
        let key = self.pick_key();
        let lost = self.machines_of(&key)?[..2].to_vec();
        let resumes_at = self.world.now() + PAUSE.as_nanos() as u64;
        for number in &lost {
            self.world.destroyed.insert(Machine::Store(*number));
            self.world
                .act(Action::Pause(Machine::Store(*number), PAUSE));
        }
        let disaster = self.disaster(false, lost);
        for (lost, survivor) in disaster
            .lost
            .iter()
            .flat_map(|lost| disaster.survivors.iter().map(move |one| (lost, one)))
        {
            self.world
                .scheduler
                .lock()
                .network
                .partition(Machine::Store(*lost), Machine::Store(*survivor));
        }
        self.held.clear();
        self.recover(&disaster, &self.endangered_without(&disaster.lost_ids))?;
        let client = self.clients.client.clone();
        let written = keys.clone();
        finish(&mut self.world, "writing after the recovery", async move {
            for key in written {
                // The stores are still restarting.
                while client.raw().put(key.clone(), "v").await.is_err() {}
            }
            Ok(())
        })?;
        self.idle_until(resumes_at)?;
        let clients = self.clients.clone();
        finish(&mut self.world, "using the resumed stores", async move {
            let read_and_write = async |key: Bytes| {
                if let Ok(None) = stale_client.raw().get(key.clone()).await {
                    return Err(format!("a read of {key:?} is stale"));
                }
                clients
                    .put(&stale_client, [&key[..], b"-late"].concat().into())
                    .await;
                Ok(())
            };
            join_all(keys.map(read_and_write))
                .await
                .into_iter()
                .collect::<Result<(), String>>()
        })?;
        self.wait_until("the lost stores have exited", |world| {
            disaster
                .lost
                .iter()
                .all(|number| !world.runs(Machine::Store(*number)))
        })
    }

    /// The lagging and the rolled-back replica are a quorum that lacks acknowledged writes.
    pub(super) fn roll_back_store(&mut self) -> Result<(), String> {
        let key = self.pick_key();
        let [outdated, lagging, current, ..] = self.machines_of(&key)?[..] else {
            return Err("the region lacks replicas".into());
        };
        let snapshot = self.world.stores[outdated].copy_directory();
        self.wait(Duration::from_secs(5))?;
        self.destroy(Machine::Store(lagging));
        self.wait(Duration::from_secs(5))?;
        self.destroy(Machine::Store(outdated));
        self.destroy(Machine::Store(current));
        self.world.stores[outdated].replace_directory(snapshot);
        let mut order = [outdated, lagging];
        order.rotate_left(self.random.below(2) as usize);
        for number in order.into_iter().chain([current]) {
            self.world.destroyed.remove(&Machine::Store(number));
            self.world.boot(Machine::Store(number));
            let time = self
                .random
                .millis(if number == order[1] { 6000 } else { 0 }, 8000);
            self.wait(time)?;
        }
        if !self.world.stores[outdated].is_outdated() {
            return Err("the store serves from its old directory".into());
        }
        // A dry run cannot count a replica that is in the middle of installing its snapshot.
        self.wait(Duration::from_secs(5))?;
        self.recover(&self.disaster(false, Vec::new()), &RangeSet::default())
    }

    pub(super) fn copy_store(&mut self) -> Result<(), String> {
        let key = self.pick_key();
        let original = self.machines_of(&key)?[0];
        let number = self.world.stores.len();
        let mut copy = StoreHost::new(number, self.world.stores[original].workers);
        copy.replace_directory(self.world.stores[original].copy_directory());
        self.world.stores.push(copy);
        start_once(&mut self.world, Machine::Store(number));
        self.wait(Duration::from_secs(3))?;
        let refusal = self.world.stores[number].refusal.lock().clone();
        if self.world.runs(Machine::Store(number))
            || !refusal.is_some_and(|reason| reason.contains("already runs"))
        {
            return Err("the copy is not refused".into());
        }
        Ok(())
    }

    /// This is a move of both stores, which must simply work.
    pub(super) fn swap_stores(&mut self) -> Result<(), String> {
        let key = self.pick_key();
        let machines = self.machines_of(&key)?;
        let one = machines[0];
        let other = machines[1];
        for number in [one, other] {
            self.world.kill(Machine::Store(number), true);
        }
        let directories = [other, one].map(|number| self.world.stores[number].copy_directory());
        for (number, directory) in [one, other].into_iter().zip(directories) {
            self.world.stores[number].replace_directory(directory);
            self.world.boot(Machine::Store(number));
            let time = self.random.millis(0, 3000);
            self.wait(time)?;
        }
        Ok(())
    }
}
