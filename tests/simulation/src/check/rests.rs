//! What becomes of regions that nobody uses: each rests, and keeps its leader; a store that falls silent wakes those that it
//! leads, no others; one that starts anew is missed at once. No store leaves a request unanswered meanwhile.
//!
//! *Place*: [`crate::run`] ends the seeds with a long quiet moment by it.
//!
//! *Limits*: placement drivers move regions meanwhile, and comparisons wake them now and then: so they need not all rest at
//! the same moment.
//!
//! *Next stop*: `yadkv_storage_core::region::store_liveness`.

use crate::scheduler::Machine;
use crate::world::World;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::peer::Peer;

/// How long each region may take until it rests.
const TO_REST: Duration = Duration::from_secs(60);
/// How long nothing happens.
const QUIET: Duration = Duration::from_secs(20);
/// A silent store has been noticed by then, and its leaders have given up.
const NOTICED: Duration = Duration::from_secs(6);
/// How long a store is gone that starts anew: shorter than silence is noticed.
const AWAY: Duration = Duration::from_millis(200);
/// Others have heard its first beats by then, and it has not missed a leader.
const BEATEN: Duration = Duration::from_millis(800);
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
        open.find(|(store, life, _)| scheduler.life(*store) == *life)
    };
    world.run_until(RESPONSE_MAX, |world| oldest(world).is_none());
    match oldest(world) {
        Some((store, _, name)) => Err(format!(
            "{store} leaves a {name} request unanswered in a quiet cluster"
        )),
        None => Ok(()),
    }
}

/// The same after a lock wait has begun in a hibernating region.
pub fn lock_wait_ends(world: &mut World) -> Result<(), String> {
    let waits = world.work(1).waits_for_an_abandoned_lock(HIBERNATED_MS);
    world.finish(Duration::from_secs(30), waits);
    all_answered(world)
}

/// Goes through a quiet time in which a store falls silent.
pub fn quiet(world: &mut World) -> Result<(), String> {
    let silent = (world.plan.seed / 12) as usize % world.stores.len();
    let missed = world.scheduler.lock().missed_leaders;
    all_rest(world).map_err(|regions| format!("nobody uses {regions}, awake all the time"))?;
    world.run_for(QUIET);
    if world.scheduler.lock().missed_leaders != missed {
        return Err("all is quiet, and a region that rests misses its leader".into());
    }
    let others: Vec<usize> = (0..world.stores.len())
        .filter(|store| *store != silent)
        .collect();
    let led = led_by(world, silent);
    let before = woken(world, &others);
    let cut_off = Machine::Store(silent);
    for machine in world.servers() {
        if machine != cut_off {
            world.scheduler.lock().network.cut(cut_off, machine);
        }
    }
    world.run_for(NOTICED);
    let woken = woken(world, &others) - before;
    let most = led.len() * others.len();
    if woken > most {
        return Err(format!(
            "store{silent} is silent, and that wakes {woken} replicas: it led {led:?}"
        ));
    }
    if let Some(region) = led_by(world, silent).first() {
        return Err(format!(
            "store{silent} is cut off, and leads region {region} still"
        ));
    }
    all_rest(world).map_err(|regions| {
        format!("store{silent} is silent, and {regions} are awake all the time")
    })?;
    world.heal();
    starts_anew(world)
}

/// A store that leads regions that rest starts anew, sooner than others would miss it: it has forgotten that it led.
fn starts_anew(world: &mut World) -> Result<(), String> {
    all_rest(world).map_err(|regions| format!("nobody uses {regions}, awake all the time"))?;
    let stores = 0..world.stores.len();
    let Some(store) = stores.max_by_key(|store| led_by(world, *store).len()) else {
        return Ok(());
    };
    let led = led_by(world, store);
    world.kill(Machine::Store(store), false);
    world.run_for(AWAY);
    world.boot(Machine::Store(store));
    world.run_for(BEATEN);
    let others = (0..world.stores.len()).filter(|other| *other != store);
    let others: Vec<usize> = others.collect();
    let waits = |region: &u64| {
        let mut others = others.iter();
        let rests = others.any(|other| is(world, *other, *region, Peer::is_hibernating));
        rests && world.leader(*region).is_none()
    };
    match led.iter().find(|region| waits(region)) {
        Some(region) => Err(format!(
            "store{store} has started anew, and others wait for it to lead region {region}"
        )),
        None => Ok(()),
    }
}

/// Waits until each region's leader has rested once; else names those that have not.
fn all_rest(world: &mut World) -> Result<(), String> {
    let mut rested: BTreeSet<u64> = BTreeSet::new();
    let all = world.run_until(TO_REST, |world| {
        let regions = world.regions();
        let resting = regions.iter().filter(|region| {
            let leader = world.leader(**region);
            leader.is_some_and(|store| is(world, store, **region, Peer::is_hibernating))
        });
        rested.extend(resting.copied());
        regions.iter().all(|region| rested.contains(region))
    });
    let mut regions = world.regions();
    regions.retain(|region| !rested.contains(region));
    all.then_some(()).ok_or(format!("regions {regions:?}"))
}

/// Replicas on some stores that were woken because of another one.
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
