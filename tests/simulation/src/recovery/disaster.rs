//! Chooses the disaster, and lets it strike.

use crate::fault::Action;
use crate::machine::{Machine, PD_MEMBERS};
use crate::nemesis::SPLIT_KEYS;
use crate::random::Random;
use crate::run::unless_violated;
use crate::store::StoreHost;
use crate::world::World;
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_consensus::{LogPosition, LogStore};
use yadkv_engine::memory::Memory;
use yadkv_proto::id::RegionId;
use yadkv_proto::yadkvpb::RegionEntry;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_storage_core::recovery::mark_log_salvaged;
use yadkv_storage_core::region::records::{self, StoreError};

/// The split keys among the clients' keys.
const BOUNDARIES: usize = 6;

#[derive(Clone)]
pub(super) struct Disaster {
    pub(super) loses_pd: bool,
    /// The numbers of the stores' machines.
    pub(super) lost: Vec<usize>,
    pub(super) survivors: Vec<usize>,
    pub(super) lost_ids: Vec<u64>,
    /// The keys of the committed writes in the survivors' logs.
    pub(super) held: BTreeSet<Bytes>,
}

pub(super) fn strike(world: &mut World) -> Result<Disaster, String> {
    let mut random = Random::new(world.scheduler.lock().random.draw());
    let loses_pd = random.chance(400);
    let mut survivors: Vec<usize> = (0..world.stores.len()).collect();
    let count = if loses_pd && random.chance(500) {
        0
    } else {
        2 + u64::from(survivors.len() > 3 && random.chance(300))
    };
    let lost: Vec<usize> = (0..count)
        .map(|_| survivors.remove(random.below(survivors.len() as u64) as usize))
        .collect();
    let unlucky = random.pick(&survivors);
    if random.chance(500) {
        world.act(Action::Isolate(
            Machine::Store(unlucky),
            Duration::from_secs(4),
        ));
        let time = random.millis(500, 3500);
        reshape(world, &mut random, time)?;
    }
    let time = random.micros(0, 30_000);
    reshape(world, &mut random, time)?;
    let pds = (0..PD_MEMBERS).map(Machine::Pd).filter(|_| loses_pd);
    for machine in lost.iter().copied().map(Machine::Store).chain(pds) {
        world.destroyed.insert(machine);
        world.act(Action::PowerLoss(machine, Duration::ZERO));
    }
    if random.chance(200) {
        world.act(Action::PowerLoss(
            Machine::Store(unlucky),
            Duration::from_secs(1),
        ));
        let host = &mut world.stores[unlucky];
        host.kv.restart();
        host.raft = Memory::new(yadkv_consensus::FAMILIES.len());
        mark_log_salvaged(&host.kv).map_err(|error| error.to_string())?;
    }
    let mut held = BTreeSet::new();
    for number in &survivors {
        held.extend(logged_keys(world, &world.stores[*number]).map_err(|error| error.to_string())?);
    }
    let ids = world.scheduler.lock().stores.clone().into_iter();
    let lost_ids = ids
        .filter(|(_, number)| lost.contains(number))
        .map(|(id, _)| id)
        .collect();
    Ok(Disaster {
        loses_pd,
        lost,
        survivors,
        lost_ids,
        held,
    })
}

/// Starts splits and merges, and runs for `time`.
fn reshape(world: &mut World, random: &mut Random, time: Duration) -> Result<(), String> {
    for _ in 0..3 {
        let key = random.pick(&SPLIT_KEYS[..BOUNDARIES]);
        world.act(if random.chance(500) {
            Action::Split(key)
        } else {
            Action::Merge(key, random.chance(500))
        });
        unless_violated(world, |world| world.run_for(time / 3))?;
    }
    Ok(())
}

/// Returns the keys that a store's log is going to write. Opening the log syncs it.
fn logged_keys(world: &World, host: &StoreHost) -> Result<Vec<Bytes>, StoreError> {
    if host.process.is_none() {
        return Ok(Vec::new());
    }
    let log = LogStore::open(Arc::new(host.raft.clone()), 0)?;
    let mut keys = Vec::new();
    for (region, _) in records::active_regions(&host.kv)? {
        let id = RegionId(region.id);
        let version = region.region_epoch.unwrap_or_default().version;
        let applied = records::load_apply_state(&host.kv, id)?.map(|state| LogPosition {
            index: state.index,
            term: state.term,
        });
        let entries = log.entries_after(id, applied.unwrap_or_default())?;
        let committed = entries
            .iter()
            .filter(|entry| world.invariants.is_committed(id, entry));
        let commands = committed.flat_map(|entry| {
            RegionEntry::decode(entry.data.clone())
                .unwrap_or_default()
                .commands
        });
        // A write under an outdated version has no effect.
        let mut current = version;
        for command in commands {
            match command.operation {
                Some(Operation::Write(write)) if command.version >= current => {
                    keys.extend(write.mutations.into_iter().map(|one| one.key))
                }
                Some(
                    Operation::Split(_) | Operation::PrepareMerge(_) | Operation::CommitMerge(_),
                ) => current = current.max(command.version + 1),
                _ => {}
            }
        }
    }
    Ok(keys)
}
