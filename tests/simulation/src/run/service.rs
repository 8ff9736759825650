//! The [service workload](crate::workload::service) under random faults, and then in a calm cluster.

use super::{finish, start, start_faults, timestamp_lead, unless_violated};
use crate::workload::service::{Progress, Role, Service, ServiceClient};
use crate::world::World;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const FAULT_TIME: Duration = Duration::from_secs(8);
/// Longer than a call's timeout and a lock's TTL.
const HEALING_TIME: Duration = Duration::from_secs(10);
const CALM_TIME: Duration = Duration::from_secs(2);
const CONVERGE: Duration = Duration::from_secs(30);
/// The clients that use API V2, and so have transactions.
const CLIENTS: [usize; 2] = [1, 3];
const ROLES: [Role; 8] = [
    Role::Add,
    Role::Add,
    Role::Increment,
    Role::Request,
    Role::Consume,
    Role::Consume,
    Role::Expire,
    Role::Lead,
];

pub fn run(seed: u64) -> Result<Progress, String> {
    let world = &mut World::new(seed, 3 + (seed % 2) as usize);
    start(world)?;
    let shared = Arc::<Mutex<Service>>::default();
    for client in CLIENTS {
        for role in ROLES {
            let connect = ServiceClient::connect(world.client_task(client), shared.clone());
            world.spawn(client, async move { connect.await.work(role).await });
        }
    }
    start_faults(world, FAULT_TIME);
    unless_violated(world, |world| world.run_for(FAULT_TIME))?;
    world.heal();
    world.scheduler.lock().steady = true;
    let healing = HEALING_TIME + timestamp_lead(world);
    unless_violated(world, |world| world.run_for(healing))?;
    shared.lock().is_calm = true;
    unless_violated(world, |world| world.run_for(CALM_TIME))?;
    world.history.lock().stop = true;
    let has_ended = |world: &World| world.history.lock().working == 0;
    if !unless_violated(world, |world| world.run_until(CONVERGE, has_ended))? {
        return Err("clients do not finish in a quiet cluster".into());
    }
    let verifier = ServiceClient::connect(world.client_task(CLIENTS[1]), shared.clone());
    finish(world, "reading the counters", async {
        verifier.await.verify().await
    })?;
    Ok(std::mem::take(&mut shared.lock().progress))
}
