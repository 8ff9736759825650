//! Simulates a backup of one cluster and its restore into another, both under the usual faults.
//!
//! The object store fails, delays and loses responses. Coordinators crash, and are replaced while they
//! still run. The invariants are:
//!
//! 1. A restore yields the model's state: transactional keys at the backup's timestamp, raw keys exact
//!    per region, and the same expiry times.
//! 2. Pruning never damages a backup that is retained or being restored.
//! 3. No client sees a partial restore, no snapshot changes, and no request of a restore has any effect
//!    after its fence is lifted.

mod actor;
mod model;
mod object_store;
mod source;
mod stragglers;
mod target;

use crate::machine::EPOCH_MS;
use crate::run::{self, panic_message};
use crate::world::World;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use yadkv_proto::job::physical_ms;

/// The statistics of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub backups: usize,
    /// The number of times that a coordinator claimed a job which another had begun.
    pub takeovers: u64,
    pub events: u64,
}

/// Runs a seed, and returns the violation if it fails.
pub fn run(seed: u64) -> Result<Report, String> {
    let ended = catch_unwind(AssertUnwindSafe(|| phases(seed)));
    ended.unwrap_or_else(|panic| Err(format!("panic: {}", panic_message(&*panic))))
}

fn phases(seed: u64) -> Result<Report, String> {
    let shared = Arc::new(actor::Shared::default());
    let mut first = boot(seed, 0)?;
    let taken = source::back_up(&mut first, &shared)?;
    // The second cluster starts after the first one's timestamps, with another number of stores.
    let latest_ms = taken
        .backups
        .iter()
        .map(|backup| physical_ms(backup.ts))
        .max();
    let latest = latest_ms.unwrap_or(0).saturating_sub(EPOCH_MS) * 1_000_000;
    let mut second = boot(seed + 1, first.now().max(latest) + 10_000_000_000)?;
    target::restore(&mut second, &shared, &taken)?;
    Ok(Report {
        backups: taken.backups.len(),
        takeovers: *shared.takeovers.lock(),
        events: first.events + second.events,
    })
}

fn boot(seed: u64, now: u64) -> Result<World, String> {
    let mut world = World::new(seed, 3 + (seed % 3) as usize);
    {
        let mut scheduler = world.scheduler.lock();
        (scheduler.now, scheduler.trace.is_on) = (now, false);
    }
    run::start(&mut world)?;
    Ok(world)
}
