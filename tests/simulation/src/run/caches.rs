//! Caches under random faults. Each must equal the model at every checkpoint, and reach one after the faults.

use super::{finish, start, start_faults, unless_violated};
use crate::check::changes::SharedModel;
use crate::fault::plan::Plan;
use crate::seed::keeps_history;
use crate::workload::caches::{Habits, Progress, SLOW_MS, Storage};
use crate::world::World;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const FAULT_TIME: Duration = Duration::from_secs(25);
/// The time for the slowest cache's backlog, and for several snapshots.
const CONVERGE: Duration = Duration::from_secs(400);
/// The clients that use API V2, and so have transactions.
const CLIENTS: [usize; 2] = [1, 3];

/// Runs a seed from [`crate::seed::WATCHES`] on. Returns the number of watches killed inside a snapshot.
pub fn run(seed: u64) -> Result<usize, String> {
    let world = &mut World::new(seed, 3 + (seed % 2) as usize);
    world.plan = Plan::of(seed);
    let model = world
        .invariants
        .changes
        .insert(SharedModel::default())
        .clone();
    start(world)?;
    // The model cannot order the writes from before the first closing round.
    unless_violated(world, |world| world.run_for(Duration::from_secs(3)))?;
    let filler = world.client_task(CLIENTS[0]);
    finish(world, "writing the keys", filler.fill_caches())?;

    let progress = Arc::new(Mutex::new(Progress::default()));
    let writer = world.client_task(CLIENTS[0]);
    world.spawn(CLIENTS[0], writer.disturb_caches(progress.clone()));
    for txn in [false, true] {
        for storage in [Storage::Cursor, Storage::ResumePoint, Storage::Atomic] {
            for (client, event_ms) in CLIENTS.into_iter().zip([5, SLOW_MS]) {
                let habits = Habits {
                    txn,
                    storage,
                    event_ms,
                };
                let task = world.client_task(client);
                world.spawn(
                    client,
                    task.keep_cache(habits, model.clone(), progress.clone()),
                );
            }
        }
    }
    start_faults(world, FAULT_TIME);
    unless_violated(world, |world| world.run_for(FAULT_TIME))?;
    world.heal();

    let task = world.client_task(CLIENTS[0]);
    let goal = finish(world, "getting a timestamp", async move {
        let client = task.connect(|| task.runtime()).await;
        loop {
            if let Ok(timestamp) = client.timestamp().await {
                return Ok(timestamp.version());
            }
        }
    })?;
    progress.lock().goal = Some(goal);
    // A slow cache needs longer for one page than a short history lasts.
    let writers = usize::from(keeps_history(seed));
    progress.lock().stops_writes = writers == 0;
    let is_done = |world: &World| world.history.lock().working <= writers;
    if !unless_violated(world, |world| world.run_until(CONVERGE, is_done))? {
        return Err("a cache reaches no checkpoint after the faults".into());
    }
    Ok(progress.lock().killed_in_snapshot)
}
