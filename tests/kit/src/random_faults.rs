//! Injects seeded random faults into a cluster of real processes, one at a time.
//!
//! Each fault test uses one kind of [`Fault`], and the soak test uses all of them. Crashes, pauses,
//! partitions and disk faults are healed before [`FaultInjector::inject`] returns, but the cluster may
//! still be recovering. The faults that aim at a leader return only once they have taken effect.
#![allow(clippy::print_stdout)]

use crate::network::CLIENT;
use crate::poll::wait_for;
use crate::random::Random;
use crate::regions::locate;
use crate::{Cluster, Process, eventually, repair};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use tokio::time::sleep;
use yadkv_client::AdminClient;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills one or two processes with SIGKILL and restarts them.
    Kill,
    /// Pauses a process with SIGSTOP for up to 4 s.
    Pause,
    /// Partitions the network in one direction or both. Needs [`Cluster::network`].
    Partition,
    /// Shifts a wall clock by up to five minutes. Needs [`Cluster::clocks`].
    ClockJump,
    /// Flips a bit in one of a store's files.
    BitFlip,
    /// Fills a disk for a while. Needs an in-memory disk as the first of [`Cluster::disks`].
    DiskFull,
    /// Freezes a disk for a while. Needs a file-backed disk as the second.
    DiskStall,
    /// Splits a region, merges it or transfers its leadership.
    Churn,
    /// Moves a replica to another store. Needs a fourth store.
    Move,
}

const JUMP_SECONDS_MAX: u64 = 300;
/// The free space on a nearly full disk.
const SCARCE_MIB: u64 = 180;

#[derive(Debug)]
pub struct FaultInjector {
    random: Random,
    /// The number of injected faults by kind.
    pub done: BTreeMap<Fault, u32>,
}

impl FaultInjector {
    pub fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            done: BTreeMap::new(),
        }
    }

    /// Injects a random one of `faults`.
    pub async fn any(&mut self, cluster: &mut Cluster, faults: &[Fault]) {
        let fault = self.random.pick(faults);
        self.inject(cluster, fault).await;
    }

    /// Injects one fault, then gives the cluster a moment to recover.
    pub async fn inject(&mut self, cluster: &mut Cluster, fault: Fault) {
        *self.done.entry(fault).or_default() += 1;
        match fault {
            Fault::Kill => self.kill(cluster).await,
            Fault::Pause => self.stop(cluster).await,
            Fault::Partition => self.block(cluster).await,
            Fault::ClockJump => self.set_clock(cluster),
            Fault::BitFlip => self.flip(cluster),
            Fault::DiskFull => self.fill(cluster).await,
            Fault::DiskStall => self.hang(cluster).await,
            Fault::Churn => self.churn(cluster),
            Fault::Move => self.move_replica(cluster),
        }
        sleep(self.random.millis(100, 1200)).await;
        cluster.assert_no_crashes();
    }

    /// Kills PD's leader, and restarts it.
    pub async fn kill_pd_leader(&mut self, cluster: &mut Cluster, admin: &AdminClient) {
        let leader = wait_for("PD has a leader", async || {
            admin.members().await.ok()?.leader
        })
        .await;
        let mut processes = cluster.pds.iter_mut();
        let process = processes.find(|process| leader.client_urls[0].ends_with(process.address()));
        self.restart(process.expect("one of our members")).await;
    }

    /// Kills the store that leads the region of a transactional key, and restarts it.
    pub async fn kill_leader_of(&mut self, cluster: &mut Cluster, admin: &AdminClient, key: &str) {
        let (_, leader) = locate(admin, key).await;
        let found = admin.store(leader.store_id).await.expect("PD answers");
        let (store, _) = found.expect("PD knows the store");
        let mut processes = cluster.stores.iter_mut();
        let process = processes.find(|process| process.address() == store.address);
        self.restart(process.expect("one of our stores")).await;
    }

    async fn restart(&mut self, process: &mut Process) {
        println!("killing {}", process.name());
        process.kill();
        sleep(self.random.millis(200, 2500)).await;
        process.start();
    }

    /// Moves the leader's replica of a transactional key's region to a store that has none.
    pub async fn move_leader_of(&self, cluster: &Cluster, admin: &AdminClient, key: &str) {
        let from = locate(admin, key).await.1.store_id;
        println!("moving {key} off store {from}");
        wait_for("the replica moves", async || {
            let (region, _) = locate(admin, key).await;
            let is_free = |store: u64| region.peers.iter().all(|peer| peer.store_id != store);
            if is_free(from) {
                return Some(());
            }
            let stores = admin.stores(false).await.ok()?;
            let to = stores.into_iter().find(|store| is_free(store.id))?;
            let [region, from, to] = [region.id, from, to.id].map(|id| id.to_string());
            cluster.rows(&["region", "move-peer", &region, &from, &to]);
            None
        })
        .await;
    }

    /// Returns the index of a random server.
    fn server(&mut self, cluster: &Cluster) -> usize {
        self.random.below(cluster.names().len() as u64) as usize
    }

    async fn kill(&mut self, cluster: &mut Cluster) {
        // Two servers of the same kind may be killed, which loses the quorum until one restarts.
        let count = if self.random.chance(300) { 2 } else { 1 };
        let places: Vec<_> = (0..count).map(|_| self.server(cluster)).collect();
        for place in &places {
            cluster.servers()[*place].kill();
        }
        sleep(self.random.millis(50, 900)).await;
        for place in places {
            cluster.servers()[place].ensure_started();
        }
    }

    async fn stop(&mut self, cluster: &mut Cluster) {
        let place = self.server(cluster);
        cluster.servers()[place].signal(Signal::STOP);
        // Pause for less than a lease, about a lease, or long enough for an election.
        let time = match self.random.below(3) {
            0 => self.random.millis(50, 500),
            1 => self.random.millis(500, 2000),
            _ => self.random.millis(2000, 4000),
        };
        sleep(time).await;
        cluster.servers()[place].signal(Signal::CONT);
    }

    async fn block(&mut self, cluster: &Cluster) {
        let Some(network) = &cluster.network else {
            return;
        };
        let names = cluster.names();
        let one = &names[self.random.below(names.len() as u64) as usize];
        let mut others: Vec<_> = names.iter().filter(|name| *name != one).collect();
        match self.random.below(4) {
            // Block the server's outgoing traffic, its incoming traffic, or everything including
            // clients.
            0 => others.iter().for_each(|other| network.block(one, other)),
            1 => others.iter().for_each(|other| network.block(other, one)),
            2 => {
                others
                    .iter()
                    .for_each(|other| network.partition(one, other));
                network.partition(one, CLIENT);
            }
            // Partition a single pair of servers.
            _ => {
                let other = self.random.below(others.len() as u64) as usize;
                network.partition(one, others.swap_remove(other));
            }
        }
        sleep(self.random.millis(300, 4000)).await;
        network.heal();
    }

    fn set_clock(&mut self, cluster: &Cluster) {
        let names = cluster.names();
        if let Some(clocks) = &cluster.clocks {
            let name = &names[self.random.below(names.len() as u64) as usize];
            let far = self.random.chance(500);
            let most = if far { JUMP_SECONDS_MAX } else { 2 };
            let ahead = self.random.below(2 * most + 1) as i64 - most as i64;
            clocks.set(name, ahead);
        }
    }

    fn flip(&mut self, cluster: &mut Cluster) {
        let place = self.random.below(cluster.stores.len() as u64) as usize;
        let Some((file, at)) = self.some_byte(cluster.stores[place].data()) else {
            return;
        };
        flip(&file, at);
        println!("corrupted byte {at} of {}", file.display());
        // Some files are read only at startup.
        cluster.stores[place].kill();
        cluster.stores[place].start();
        repair::repair(cluster, place);
    }

    /// Picks a random offset in one of the store's data, log or metadata files.
    fn some_byte(&mut self, data: &Path) -> Option<(PathBuf, u64)> {
        let folder = data.join(self.random.pick(&["kv", "raft"]));
        let entries = std::fs::read_dir(folder).ok()?.flatten();
        let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
        files.sort();
        let of_kind = |path: &PathBuf, kind: &str| {
            let name = path.file_name().and_then(|name| name.to_str());
            let named = name.is_some_and(|name| name.ends_with(kind) || name.starts_with(kind));
            named && path.metadata().is_ok_and(|metadata| metadata.len() > 0)
        };
        let kinds = ["sst", "log", "MANIFEST", "CURRENT"].into_iter();
        let kinds: Vec<_> = kinds
            .filter(|kind| files.iter().any(|file| of_kind(file, kind)))
            .collect();
        if kinds.is_empty() {
            return None;
        }
        let kind = self.random.pick(&kinds);
        files.retain(|file| of_kind(file, kind));
        let file = files.swap_remove(self.random.below(files.len() as u64) as usize);
        let length = file.metadata().ok()?.len();
        let at = self.random.below(length);
        Some((file, at))
    }

    async fn fill(&mut self, cluster: &Cluster) {
        if let Some(disk) = cluster.disks.first() {
            if self.random.chance(500) {
                disk.fill_up()
            } else {
                disk.fill(SCARCE_MIB)
            }
            sleep(self.random.millis(1000, 6000)).await;
            disk.empty();
        }
    }

    async fn hang(&mut self, cluster: &Cluster) {
        if let Some(disk) = cluster.disks.get(1) {
            disk.freeze();
            sleep(self.random.millis(200, 6000)).await;
            disk.thaw();
        }
    }

    /// Requests a random region change. PD may reject it if the region is busy or has changed.
    fn churn(&mut self, cluster: &Cluster) {
        let Some(regions) = cluster.rows(&["region"]) else {
            return;
        };
        let ids: Vec<_> = regions
            .iter()
            .map(|region| region["id"].to_string())
            .collect();
        let place = self.random.below(ids.len() as u64) as usize;
        let pd = cluster.pd();
        let order = |args: &[&str]| {
            cluster.yadkv(&[&["ctl", "--pd", &pd, "region"], args].concat());
        };
        match self.random.below(3) {
            0 => {
                let byte = self.random.below(256);
                order(&["split", &format!("\\x{byte:02x}middle")]);
            }
            1 => {
                let neighbour = (place + 1).min(ids.len() - 1);
                order(&["merge", &ids[place], &ids[neighbour]]);
            }
            _ => {
                let peers = regions[place]["peers"].as_array();
                let stores: Vec<_> = peers
                    .into_iter()
                    .flatten()
                    .map(|peer| &peer["store_id"])
                    .collect();
                if !stores.is_empty() {
                    let to = stores[self.random.below(stores.len() as u64) as usize];
                    order(&["transfer-leader", &ids[place], &to.to_string()]);
                }
            }
        }
    }

    /// Requests the move of a random replica. PD may reject it if the region is busy or has changed.
    fn move_replica(&mut self, cluster: &Cluster) {
        let (Some(regions), Some(stores)) = (cluster.rows(&["region"]), cluster.rows(&["store"]))
        else {
            return;
        };
        let region = &regions[self.random.below(regions.len() as u64) as usize];
        let peers = region["peers"].as_array().into_iter().flatten();
        let used = Vec::from_iter(peers.map(|peer| &peer["store_id"]));
        let is_free = |store: &&Value| store["state"] == "Up" && !used.contains(&&store["id"]);
        if let Some(to) = stores.iter().find(is_free) {
            let [region, from, to] =
                [&region["id"], self.random.pick(&used), &to["id"]].map(Value::to_string);
            cluster.rows(&["region", "move-peer", &region, &from, &to]);
        }
    }

    /// Waits until all replicas are present and consistent.
    pub fn wait_until_healthy(&self, cluster: &Cluster) {
        eventually("the cluster is healthy", repair::TIMEOUT, || {
            repair::is_healthy(cluster).then_some(())
        });
    }
}

/// Flips one bit of the byte at offset `at`.
fn flip(path: &Path, at: u64) {
    let mut file = File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("a file of the store");
    let mut byte = [0];
    let place = SeekFrom::Start(at);
    file.seek(place).expect("a valid offset");
    // The file may have been truncated in the meantime.
    if file.read_exact(&mut byte).is_ok() {
        file.seek(place).expect("a valid offset");
        file.write_all(&[byte[0] ^ 0x10]).expect("a byte");
        file.sync_all().expect("a sync");
    }
}
