//! Runs the real core of `yadkv etcd` on the simulated cluster.
//!
//! 1. Two or three fronts start on an empty keyspace.
//! 2. [Applications](clients) read, write, compact, watch and hold leases, while the [fronts](nemesis) and in most seeds
//!    also PD and the stores suffer faults. Fresh fronts load the log while it is being cleaned.
//! 3. The faults end. Every front must serve again, every watcher must catch up, and abandoned leases must expire.
//! 4. The history is [checked](check) against a model.
//! 5. After a last compaction, the log must have only live rows, and a fresh front must equal the model.
//!
//! No front may stop or panic. The random applications do not use the Lock and Election services, `RangeStream`, sorting,
//! fragments or the limits on sizes.

mod check;
mod clients;
mod cluster;
mod ending;
mod fronts;
mod history;
mod nemesis;
mod restore;
mod scripts;

pub use restore::{restore_behind_paused_front, restore_to_paused_fronts, restore_under_fronts};
pub use scripts::{changed_value, deposed_leader, lock_without_key, missing_value};

use crate::random::Random;
use crate::run::{catching_panics, start_faults, timestamp_lead};
use clients::App;
use cluster::{Cluster, TASK_TIME};
use fronts::Settings;
use nemesis::{FAULT_TIME_MAX, Nemesis};
use std::time::Duration;

const FAULT_TIME: Duration = Duration::from_secs(24);
const KEY_CLIENTS: usize = 4;
const LEASE_CLIENTS: usize = 3;
/// The longest pause after a response, for each client that watches.
const WATCH_PAUSES_MS: [u64; 3] = [0, 30, 600];

/// The statistics of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub events: u64,
    pub revision: i64,
    pub terms: usize,
    pub answered: usize,
    pub undetermined: usize,
    /// The undetermined calls that have taken effect.
    pub took_effect: usize,
    pub expiries: usize,
    pub watched_events: usize,
    /// The watchers that a compaction has cancelled.
    pub compacted_watchers: usize,
    pub loads_in_mid_cleaning: usize,
    pub merges: usize,
}

/// Runs a seed, and returns the violation if it fails.
pub fn run(seed: u64) -> Result<Report, String> {
    catching_panics(|| phases(seed))
}

fn settings(seed: u64) -> Settings {
    let mut random = Random::new(seed);
    Settings {
        fronts: random.pick(&[2, 3, 3]),
        // The caches hold no value, a few, or all.
        cache_bytes: random.pick(&[1, 4 << 10, 1 << 20]),
        cleaned_rows_max: random.pick(&[1, 2, 2, 16]),
    }
}

fn phases(seed: u64) -> Result<Report, String> {
    let cluster = &mut Cluster::start(seed, settings(seed))?;
    let mut clients = vec![cluster.spawn(App::compact)];
    clients.extend((0..KEY_CLIENTS).map(|_| cluster.spawn(App::use_keys)));
    clients.extend((0..LEASE_CLIENTS).map(|_| cluster.spawn(App::hold_leases)));
    let watchers = WATCH_PAUSES_MS.map(|pause_ms| cluster.spawn(|app| app.watch(pause_ms)));
    let auditor = cluster.spawn(App::audit);

    // The better the cluster behaves, the more work the fronts get through between their own faults. So a third of the
    // seeds have no faults in it, and only another third have its long pauses of single threads.
    if !seed.is_multiple_of(3) {
        start_faults(&mut cluster.world, FAULT_TIME);
    }
    cluster.world.scheduler.lock().steady = seed % 3 != 2;
    Nemesis::new(cluster).run_for(FAULT_TIME)?;
    cluster.world.heal();
    cluster.world.scheduler.lock().steady = true;
    cluster.run_for(FAULT_TIME_MAX)?;

    // Abandoned locks expire that much later if timestamps have run ahead.
    let limit = TASK_TIME + timestamp_lead(&cluster.world);
    cluster.use_every_front(limit)?;
    let revision = cluster.app.log.lock().head.revision;
    cluster.app.orders.lock().watch_until = Some(revision);
    for watcher in watchers {
        cluster.wait("a watcher", limit, watcher)?;
    }
    cluster.app.orders.lock().stop = true;
    for client in clients {
        cluster.wait("a client", limit, client)?;
    }
    let loads_in_mid_cleaning = cluster.wait("loading the log", limit, auditor)?;
    ending::expire_leases(cluster)?;
    // A wrong response says more than the garbage that the same bug leaves, so the history is checked first.
    cluster.check()?;
    cluster.finish("cleaning", ending::clean_up)?;
    report(cluster, loads_in_mid_cleaning)
}

fn report(cluster: &mut Cluster, loads_in_mid_cleaning: usize) -> Result<Report, String> {
    let findings = cluster.check()?;
    let log = cluster.app.log.lock();
    let history = cluster.app.history.lock();
    let answered = history.calls.iter().flat_map(|call| &call.end).count();
    let mut report = Report {
        events: cluster.world.events,
        revision: log.head.revision,
        terms: log.terms,
        answered,
        undetermined: history.calls.len() - answered,
        took_effect: findings.took_effect,
        expiries: findings.expiries,
        loads_in_mid_cleaning,
        merges: cluster.world.scheduler.lock().merged.len(),
        ..Report::default()
    };
    for received in history.streams.iter().flat_map(|stream| &stream.received) {
        report.watched_events += received.response.events.len();
        report.compacted_watchers += usize::from(received.response.compact_revision > 0);
    }
    Ok(report)
}
