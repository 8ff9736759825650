//! A store answers every request that it has accepted, also in a cluster without other traffic and with hibernating regions.

use crate::world::World;
use std::time::Duration;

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
