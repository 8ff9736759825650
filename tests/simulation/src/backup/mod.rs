//! Simulates a backup of one cluster and its restore into another, and [restores to a point in
//! time](point_in_time), all under the usual faults.
//!
//! The object store fails, delays and loses responses. Coordinators crash, and are replaced while they
//! still run. The invariants are:
//!
//! 1. A restore yields the model's state: transactional keys at the restored timestamp, raw keys at their
//!    stamps, and the same expiry times. That holds for every time that a backup advertises.
//! 2. Pruning never damages a backup that is retained or being restored.
//! 3. No client sees a partial restore, no snapshot changes, and no request of a restore has any effect
//!    after its fence is lifted.

mod actor;
mod model;
mod object_store;
mod operator;
mod point_in_time;
mod source;
mod stragglers;
mod target;
mod windows;

pub use operator::Report as OperatorReport;

use crate::check::changes::SharedModel;
use crate::machine::EPOCH_MS;
use crate::run::{self, catching_panics};
use crate::world::World;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::job::physical_ms;

/// Bytes per second, which make a backup last longer than the GC life time.
const RATE: u64 = 600;

/// The statistics of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub backups: usize,
    /// The number of times that a coordinator claimed a job which another had begun.
    pub takeovers: u64,
    pub events: u64,
    /// The number of timestamps that were compared with the model.
    pub points: usize,
}

/// Runs a seed, and returns the violation if it fails.
pub fn run(seed: u64) -> Result<Report, String> {
    catching_panics(|| phases(seed))
}

/// As [`run()`], but with incremental and continuous backups.
pub fn run_point_in_time(seed: u64) -> Result<Report, String> {
    catching_panics(|| point_in_time::run(seed))
}

/// Runs a seed of an operator's random steps, each of which is followed by a restore with random options.
pub fn run_operator(seed: u64) -> Result<OperatorReport, String> {
    catching_panics(|| operator::run(seed))
}

fn phases(seed: u64) -> Result<Report, String> {
    let shared = Arc::new(actor::Shared::new(RATE));
    let (mut first, model) = boot_with_model(seed)?;
    let taken = source::back_up(&mut first, &shared, &model)?;
    // The second cluster starts after the first one's timestamps, with another number of stores.
    let latest_ms = taken
        .backups
        .iter()
        .map(|backup| physical_ms(backup.ts))
        .max();
    let latest = latest_ms.unwrap_or(0).saturating_sub(EPOCH_MS) * 1_000_000;
    let mut second = boot(seed + 1, first.now().max(latest) + 10_000_000_000, None)?;
    target::restore(&mut second, &shared, &taken)?;
    Ok(Report {
        backups: taken.backups.len(),
        takeovers: *shared.takeovers.lock(),
        events: first.events + second.events,
        points: 1,
    })
}

/// Starts a cluster with a model of all its changes.
fn boot_with_model(seed: u64) -> Result<(World, SharedModel), String> {
    let model = SharedModel::default();
    let mut world = boot(seed, 0, Some(model.clone()))?;
    // The model knows no order among the writes before the first closing round.
    run::unless_violated(&mut world, |world| world.run_for(Duration::from_secs(4)))?;
    Ok((world, model))
}

fn boot(seed: u64, now: u64, model: Option<SharedModel>) -> Result<World, String> {
    let mut world = World::new(seed, 3 + (seed % 3) as usize);
    world.invariants.changes = model;
    {
        let mut scheduler = world.scheduler.lock();
        scheduler.now = now;
        scheduler.trace.is_on = false;
    }
    run::start(&mut world)?;
    Ok(world)
}
