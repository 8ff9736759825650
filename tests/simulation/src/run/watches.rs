//! The parts of a run that concern closed timestamps, watches and stale reads.

use super::hibernation::wait_for_hibernation;
use super::{finish, pause, start};
use crate::check::changes::SharedModel;
use crate::fault::{Action, DirectOperation};
use crate::machine::Machine;
use crate::seed::{closes_late, keeps_history};
use crate::workload::KEYS;
use crate::world::World;
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::watch::Event;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

/// Enables the model of all changes, before the cluster starts.
pub(super) fn prepare(world: &mut World) -> SharedModel {
    if closes_late(world.plan.seed) {
        for store in &mut world.stores {
            store.closes_from = Duration::from_secs(8 + store.number as u64).as_nanos() as u64;
        }
    }
    world
        .invariants
        .changes
        .insert(SharedModel::default())
        .clone()
}

/// Starts a client's writer, stale reader and watchers.
pub(super) fn spawn(world: &mut World, client: usize, model: &SharedModel) {
    let [writer, reader, raw, txn] = [(); 4].map(|()| world.client_task(client));
    let keeps_history = keeps_history(world.plan.seed);
    world.spawn(client, writer.watched_writes());
    world.spawn(client, reader.stale_reads(model.clone()));
    world.spawn(client, raw.watch(model.clone(), false, keeps_history));
    if txn.v2 {
        world.spawn(client, txn.watch(model.clone(), true, keeps_history));
    }
}

/// Checks that all regions of an idle cluster hibernate under a watch whose checkpoints keep advancing.
pub(super) fn advance_while_hibernating(world: &mut World) -> Result<(), String> {
    let task = world.client_task(0);
    let watching = async move {
        task.connect(|| task.runtime())
            .await
            .raw()
            .watch("", "")
            .ordered()
            .await
            .map_err(|error| error.to_string())
    };
    let mut watch = finish(world, "starting a watch", watching)?;
    let checkpoints = Arc::new(Mutex::new(0));
    let counter = Arc::downgrade(&checkpoints);
    world.scheduler.lock().spawned.push((
        Machine::Client(0),
        Box::pin(async move {
            while let Ok(Some(Event::Checkpoint(_))) = watch.try_next().await
                && let Some(counter) = counter.upgrade()
            {
                *counter.lock() += 1;
            }
        }),
    ));
    world.run_for(Duration::from_secs(5));
    wait_for_hibernation(world).map_err(|regions| format!("a watch keeps {regions} awake"))?;
    match *checkpoints.lock() {
        20.. => Ok(()),
        few => Err(format!("an idle watch gets only {few} checkpoints")),
    }
}

/// Writes on leaders that know nothing of the last rounds, while PD is down. Either one store has missed
/// them and takes over, or all stores lose power. Only the floor then keeps stamps high enough.
pub fn write_without_pd(seed: u64, power_loss: bool) -> Result<(), String> {
    let world = &mut World::new(seed, 3);
    let model = prepare(world);
    start(world)?;
    pause(world, 2)?;
    world.kill(Machine::Store(0), false);
    // A periodic consistency check syncs the log, so the time since the last one must vary.
    pause(world, 6 + seed % 10)?;
    for number in 0..3 {
        world.kill(Machine::Pd(number), false);
        if power_loss && number != 0 {
            world.kill(Machine::Store(number), true);
        }
        world.boot(Machine::Store(number));
    }
    pause(world, 3)?;
    world
        .regions()
        .into_iter()
        .for_each(|region| world.act(Action::Transfer(region, 0)));
    pause(world, 1)?;
    KEYS.into_iter()
        .for_each(|key| world.act(Action::DirectRequest(key, DirectOperation::Put, false)));
    pause(world, 2)?;
    match model
        .lock()
        .timelines(DataKind::RawV1Data, &KeyRange::default())
        .count()
    {
        0 => Err("raw writes wait for PD".into()),
        _ => Ok(()),
    }
}

/// Completes a merge on one store, while the source keeps a leader and a quorum on the two others. It
/// must not close timestamps there, because the target now takes its writes.
pub fn merge_on_one_store(seed: u64) -> Result<(), String> {
    let world = &mut World::new(seed, 3);
    let model = prepare(world);
    start(world)?;
    world.act(Action::Split(b"c"));
    pause(world, 2)?;
    let view = |world: &World, key: &'static str| {
        world.stores[1]
            .runs()?
            .store_state
            .regions
            .overlapping(&KeyRange::prefix(key))
            .pop()
    };
    let (source, target) = view(world, "b")
        .zip(view(world, "c"))
        .ok_or("a region is missing")?;
    world.act(Action::Transfer(source.id().0, 1));
    world.act(Action::Transfer(target.id().0, 0));
    pause(world, 1)?;
    world.act(Action::Merge(b"c", true));
    let deadline = world.now() + Duration::from_secs(1).as_nanos() as u64;
    let is_prepared =
        |world: &World| view(world, "b").is_none_or(|now| now.version() > source.version());
    while !is_prepared(world) && world.now() < deadline && world.step() {}
    for store in [1, 2] {
        world.act(Action::StallApply(
            Machine::Store(store),
            Duration::from_secs(10),
        ));
    }
    pause(world, 1)?;
    world.act(Action::DirectRequest("b", DirectOperation::Put, false));
    pause(world, 3)?;
    let closed = view(world, "b").map_or(0, |view| view.closed_ts().get().0);
    match model
        .lock()
        .timeline(DataKind::RawV1Data, "b")
        .range(..=closed)
        .next()
    {
        Some(_) => Err("a merge source lacks a write below its closed timestamp".into()),
        None => Ok(()),
    }
}
