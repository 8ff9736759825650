//! An operator's random steps with backups, compared with a model after each of them.
//!
//! The steps write values up to the size limit, create and delete keyspaces, reuse their names, fence them, take
//! backups of all kinds, change schedules and keys, prune, undelete, lose objects, flip bytes and begin outages. The cluster
//! itself has no faults. After each step, a restore with random options must keep these invariants:
//!
//! 1. Each restored keyspace equals the model at the time that the job reports.
//! 2. No later time was available, up to the requested one.
//! 3. A refusal has a reason that the model confirms, and changes nothing.
//! 4. Pruning removes nothing that a current rule keeps, and never the newest intact backup of a keyspace.

mod cluster;
mod destination;
mod model;
mod restore;
mod retention;
mod steps;

use super::actor::{Actor, Shared};
use crate::random::Random;
use crate::run::{self, finish};
use crate::world::World;
use std::sync::Arc;
use steps::Operator;

/// The setting `region.entry_size`, at its minimum.
const ENTRY_BYTES: usize = 64 << 10;
const STEPS: u32 = 40;

/// The statistics of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub restores: u32,
    pub refusals: u32,
    /// The restores whose keyspaces have had different times.
    pub mixed_times: u32,
    /// The backups that pruning has removed.
    pub removals: u32,
    pub events: u64,
}

pub(super) fn run(seed: u64) -> Result<Report, String> {
    let mut world = World::new(seed, 3);
    world.scheduler.lock().trace.is_on = false;
    for store in &mut world.stores {
        store.config.entry_bytes_max = ENTRY_BYTES;
    }
    run::start(&mut world)?;
    let client = Actor::connect(&mut world, 0, &Arc::new(Shared::new(0)))?.client;
    let random = Random::derived(seed, [1, 0, 1]);
    let mut operator = finish(&mut world, "the setup", Operator::new(client, random))?;
    for number in 1..=STEPS {
        let step = async move {
            let result = operator.step_and_check().await;
            Ok((operator, result))
        };
        let result;
        (operator, result) = finish(&mut world, &format!("step {number}"), step)?;
        if let Err(violation) = result {
            return Err(format!(
                "{violation}, after these steps:\n{}",
                operator.log.join("\n")
            ));
        }
    }
    Ok(Report {
        events: world.events,
        ..operator.report
    })
}
