//! Checks hibernation in an idle cluster, at the end of some seeds.
//!
//! Every idle region must hibernate and keep its leader. An unreachable store must wake only the
//! regions that it leads, and followers must notice immediately when their leader's store restarts.
//! In every seed, no store may leave a request unanswered.
//!
//! PD's scheduling and consistency checks wake regions from time to time, so they need not all
//! hibernate at once.

use crate::machine::Machine;
use crate::world::World;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::peer::Peer;

/// The time allowed for every region to hibernate.
const HIBERNATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of the idle period.
const QUIET: Duration = Duration::from_secs(20);
/// The time after which an unreachable store has been detected and its leaders have stepped down.
const DETECTION_TIME: Duration = Duration::from_secs(6);
/// The downtime of a restart, which is too short for failure detection.
const DOWNTIME: Duration = Duration::from_millis(200);
/// Long enough for a restarted store's first liveness heartbeats, but shorter than its election
/// timeout.
const LIVENESS_WAIT: Duration = Duration::from_millis(800);
/// Longer than any wait in a store.
const RESPONSE_MAX: Duration = Duration::from_secs(3);
/// Longer than a region takes to hibernate after a write.
const HIBERNATED_MS: u64 = 3000;

/// Checks that the requests that are open now get their responses in time.
pub fn all_answered(world: &mut World) -> Result<(), String> {
    let last = world.scheduler.lock().id();
    let oldest = |world: &World| {
        let scheduler = world.scheduler.lock();
        let mut open = scheduler.unanswered.range(..last).map(|(_, open)| *open);
        open.find(|(store, boot_id, _)| scheduler.boot_id(*store) == *boot_id)
    };
    world.run_until(RESPONSE_MAX, |world| oldest(world).is_none());
    match oldest(world) {
        Some((store, _, name)) => Err(format!(
            "{store} leaves a {name} request unanswered in a quiet cluster"
        )),
        None => Ok(()),
    }
}

/// Checks that a lock wait in a hibernating region gets its response in time.
pub fn lock_wait_ends(world: &mut World) -> Result<(), String> {
    let waits = world
        .client_task(1)
        .waits_for_an_abandoned_lock(HIBERNATED_MS);
    world.finish(Duration::from_secs(30), waits);
    all_answered(world)
}

/// Runs an idle period, then isolates one store, and finally restarts one.
pub fn quiet(world: &mut World) -> Result<(), String> {
    let silent = (world.plan.seed / 12) as usize % world.stores.len();
    let missed = world.scheduler.lock().missed_leaders;
    wait_for_hibernation(world).map_err(|regions| format!("idle {regions} stay awake"))?;
    world.run_for(QUIET);
    if world.scheduler.lock().missed_leaders != missed {
        return Err("a hibernating region lost its leader without a fault".into());
    }
    let others: Vec<usize> = (0..world.stores.len())
        .filter(|store| *store != silent)
        .collect();
    let led = led_by(world, silent);
    let before = woken(world, &others);
    let cut_off = Machine::Store(silent);
    for machine in world.servers() {
        if machine != cut_off {
            world.scheduler.lock().network.partition(cut_off, machine);
        }
    }
    world.run_for(DETECTION_TIME);
    let woken = woken(world, &others) - before;
    let most = led.len() * others.len();
    if woken > most {
        return Err(format!(
            "store{silent} is unreachable, and that wakes {woken} replicas: it led {led:?}"
        ));
    }
    if let Some(region) = led_by(world, silent).first() {
        return Err(format!(
            "store{silent} is isolated but still leads region {region}"
        ));
    }
    wait_for_hibernation(world).map_err(|regions| {
        format!("store{silent} is unreachable, and {regions} never hibernate")
    })?;
    world.heal();
    check_restart(world)
}

/// Restarts the store with the most leaders, faster than failure detection. Its hibernating
/// followers must notice that it no longer leads.
fn check_restart(world: &mut World) -> Result<(), String> {
    wait_for_hibernation(world).map_err(|regions| format!("idle {regions} stay awake"))?;
    let stores = 0..world.stores.len();
    let Some(store) = stores.max_by_key(|store| led_by(world, *store).len()) else {
        return Ok(());
    };
    let led = led_by(world, store);
    world.kill(Machine::Store(store), false);
    world.run_for(DOWNTIME);
    world.boot(Machine::Store(store));
    world.run_for(LIVENESS_WAIT);
    let others = (0..world.stores.len()).filter(|other| *other != store);
    let others: Vec<usize> = others.collect();
    let waits = |region: &u64| {
        let mut others = others.iter();
        let hibernates = others.any(|other| is(world, *other, *region, Peer::is_hibernating));
        hibernates && world.leader(*region).is_none()
    };
    match led.iter().find(|region| waits(region)) {
        Some(region) => Err(format!(
            "store{store} has restarted, and followers wait for it to lead region {region}"
        )),
        None => Ok(()),
    }
}

/// Waits until every region's leader has hibernated once. The error lists the regions that have
/// not.
pub(super) fn wait_for_hibernation(world: &mut World) -> Result<(), String> {
    let mut hibernated: BTreeSet<u64> = BTreeSet::new();
    let all = world.run_until(HIBERNATION_TIMEOUT, |world| {
        let regions = world.regions();
        let hibernating = regions.iter().filter(|region| {
            let leader = world.leader(**region);
            leader.is_some_and(|store| is(world, store, **region, Peer::is_hibernating))
        });
        hibernated.extend(hibernating.copied());
        regions.iter().all(|region| hibernated.contains(region))
    });
    let mut regions = world.regions();
    regions.retain(|region| !hibernated.contains(region));
    all.then_some(()).ok_or(format!("regions {regions:?}"))
}

/// Counts the replicas on `stores` that were woken because of another store.
fn woken(world: &World, stores: &[usize]) -> usize {
    let running = stores
        .iter()
        .filter_map(|store| world.stores[*store].runs());
    let workers = running.flat_map(|running| &running.workers);
    workers
        .map(|worker| worker.worker.liveness_wake_ups())
        .sum()
}

fn led_by(world: &World, store: usize) -> Vec<u64> {
    let mut regions = world.regions();
    regions.retain(|region| is(world, store, *region, Peer::is_leader));
    regions
}

fn is(world: &World, store: usize, region: u64, what: impl Fn(&Peer) -> bool) -> bool {
    let Some(running) = world.stores[store].runs() else {
        return false;
    };
    let mut workers = running.workers.iter();
    let peer = workers.find_map(|worker| worker.worker.peer(RegionId(region)));
    peer.is_some_and(what)
}
