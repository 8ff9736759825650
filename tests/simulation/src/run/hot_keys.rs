//! The [hot-key workload](crate::workload::hot_keys) under random faults, and then in a calm cluster.

use super::{finish, start, start_faults, timestamp_lead, unless_violated};
use crate::check::registers;
use crate::workload::hot_keys::{HotClient, HotKeys, Phase};
use crate::world::World;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::Isolation;
use yadkv_engine::Engine;
use yadkv_storage_core::region::layout::LOCK;

const FAULT_TIME: Duration = Duration::from_secs(8);
/// Longer than a call's timeout and a lock's TTL.
const HEALING_TIME: Duration = Duration::from_secs(10);
const CALM_TIME: Duration = Duration::from_secs(3);
const CONVERGE: Duration = Duration::from_secs(30);
/// The clients that use API V2, and so have transactions.
const CLIENTS: [usize; 2] = [1, 3];

/// The statistics of a run.
#[derive(Debug)]
pub struct Report {
    /// The blind writes that are known to have committed.
    pub blind_writes: usize,
    /// The calls in the calm cluster that have needed their second attempt.
    pub escalated: usize,
}

/// Runs the workload, and checks its history, that no call starves, and that no lock is left.
pub fn run(seed: u64) -> Result<Report, String> {
    let world = &mut World::new(seed, 3 + (seed % 2) as usize);
    start(world)?;
    let shared = Arc::<Mutex<HotKeys>>::default();
    for client in CLIENTS {
        for _ in 0..3 {
            spawn(world, client, &shared, HotClient::write_blindly);
        }
        spawn(world, client, &shared, HotClient::read_registers);
        for set in 0..2 {
            for isolation in [Isolation::Snapshot, Isolation::Serializable] {
                spawn(world, client, &shared, move |task| {
                    task.increment(set, isolation)
                });
            }
        }
    }
    spawn(world, CLIENTS[0], &shared, HotClient::copy_register);

    start_faults(world, FAULT_TIME);
    unless_violated(world, |world| world.run_for(FAULT_TIME))?;
    world.heal();
    world.scheduler.lock().steady = true;
    shared.lock().phase = Phase::Healing;
    // Abandoned locks expire that much later if timestamps have run ahead.
    let healing = HEALING_TIME + timestamp_lead(world);
    unless_violated(world, |world| world.run_for(healing))?;
    shared.lock().phase = Phase::Calm;
    unless_violated(world, |world| world.run_for(CALM_TIME))?;
    world.history.lock().stop = true;
    let has_ended = |world: &World| world.history.lock().working == 0;
    if !unless_violated(world, |world| world.run_until(CONVERGE, has_ended))? {
        return Err("clients do not finish in a quiet cluster".into());
    }
    registers::check(&world.history.lock().registers)?;
    // Nothing has read the keys since, so a lock that a client has left is still there.
    if !unless_violated(world, |world| {
        world.run_until(Duration::from_secs(1), |world| !has_locks(world))
    })? {
        return Err("a lock is left although every client has finished".into());
    }
    let verifier = world.client_task(CLIENTS[1]).hot_client(shared.clone());
    finish(world, "reading the counters", async {
        verifier.await.verify_counters().await
    })?;
    let history = world.history.lock();
    Ok(Report {
        blind_writes: history
            .registers
            .writes
            .iter()
            .filter_map(|write| write.commit_ts())
            .count(),
        escalated: shared.lock().escalated,
    })
}

fn spawn<F: Future<Output = ()> + Send>(
    world: &mut World,
    client: usize,
    shared: &Arc<Mutex<HotKeys>>,
    work: impl FnOnce(HotClient) -> F + Send + 'static,
) {
    let connect = world.client_task(client).hot_client(shared.clone());
    world.spawn(client, async move { work(connect.await).await });
}

/// Returns whether the leader of any region has a lock.
fn has_locks(world: &World) -> bool {
    world.stores.iter().any(|store| {
        let snapshot = store.kv.snapshot();
        let views = store
            .runs()
            .map(|running| running.store_state.regions.all());
        let mut led = views
            .iter()
            .flatten()
            .filter(|view| view.eval_token().is_some());
        led.any(|view| {
            !matches!(
                snapshot.has_keys(LOCK, &view.range().start, &view.range().end),
                Ok(false)
            )
        })
    })
}
