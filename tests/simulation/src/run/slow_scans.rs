//! Scans that use their snapshots late, first in a calm cluster and then under random faults.
//!
//! An engine's scans tell each other which ranges hold only deleted keys. Here snapshots of different ages use those
//! gaps in any order, while writes land in them. The [bank](crate::workload::bank) leaves gaps among its released locks,
//! and the [markers](crate::workload::markers) leave them among deleted raw keys.

use super::{check_history, start, start_faults, timestamp_lead, unless_violated};
use crate::workload::markers::Markers;
use crate::world::World;
use std::time::Duration;

const CALM_TIME: Duration = Duration::from_secs(6);
const FAULT_TIME: Duration = Duration::from_secs(6);
const CONVERGE: Duration = Duration::from_secs(30);
/// The clients that use API V2, and so have transactions.
const BANK_CLIENTS: [usize; 2] = [1, 3];
/// The number of tasks of one client that scan the same range. A wrong gap takes three scans: one that suspects it,
/// one that confirms it, and one that skips it.
const SCANNERS: usize = 3;

/// The statistics of a run.
#[derive(Debug)]
pub struct Report {
    /// The transactions that have committed, including those that only scan.
    pub transactions: usize,
    /// The number of times that a marker has moved.
    pub moves: u64,
    /// The raw scans that were checked.
    pub raw_scans: u64,
}

/// Runs both workloads. Every raw scan must find its marker, and the bank's history must be snapshot-isolated.
pub fn run(seed: u64) -> Result<Report, String> {
    let world = &mut World::new(seed, 3);
    world.scheduler.lock().slow_scans = true;
    world.scheduler.lock().steady = true;
    start(world)?;
    for client in BANK_CLIENTS {
        world.spawn(
            client,
            world.client_task(client).transfers_without_crashes(),
        );
        for _ in 0..SCANNERS {
            world.spawn(client, world.client_task(client).audits());
        }
    }
    // The first of these clients uses API V1, and the second V2.
    let ranges = [
        (2, Markers::new("forward/", false)),
        (3, Markers::new("reverse/", true)),
    ];
    for (client, markers) in &ranges {
        world.spawn(*client, markers.clone().write(world.client_task(*client)));
        for _ in 0..SCANNERS {
            world.spawn(*client, markers.clone().scan(world.client_task(*client)));
        }
    }
    unless_violated(world, |world| world.run_for(CALM_TIME))?;

    world.scheduler.lock().steady = false;
    start_faults(world, FAULT_TIME);
    unless_violated(world, |world| world.run_for(FAULT_TIME))?;
    world.heal();
    world.history.lock().stop = true;
    // Abandoned locks expire that much later if timestamps have run ahead.
    let limit = CONVERGE + timestamp_lead(world);
    let has_ended = |world: &World| world.history.lock().working == 0;
    if !unless_violated(world, |world| world.run_until(limit, has_ended))? {
        return Err("clients do not finish in a quiet cluster".into());
    }
    check_history(world)?;

    let progress = ranges.map(|(_, markers)| markers.progress());
    Ok(Report {
        transactions: world.history.lock().bank.committed(),
        moves: progress.iter().map(|range| range.marker).sum(),
        raw_scans: progress.iter().map(|range| range.scans).sum(),
    })
}
