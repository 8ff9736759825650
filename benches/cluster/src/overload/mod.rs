//! An open load of several times the cluster's capacity, and the recovery from it.
//!
//! A closed loop measures the capacity. Calls then start at a fixed rate, whether or not earlier ones have ended: at half the
//! capacity, at a multiple of it, and at half again. The variable `LOAD` selects the loads whose names contain it.
//!
//! A scan returns 1,000 keys, a put has 64 KiB, and a transaction writes two values of 16 KiB.

mod sender;

use crate::Measurement;
use futures::future::join_all;
use sender::{Load, Sender, Via};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_test_kit::Cluster;

/// The capacity is the best result of these numbers of tasks.
const CLOSED_TASKS: [usize; 2] = [16, 64];
const CLOSED_TIME: Duration = Duration::from_secs(4);
/// An empty store has nothing to compact, and takes twice the writes that it can sustain. They run for this long first.
const WARM_UP: Duration = Duration::from_secs(20);
/// A split and a transfer of a leader count as elections, so they are prevented.
const SETTINGS: [&str; 4] = [
    "store.memory=256MiB",
    "region.split_size=16GiB",
    "schedule.balance_load=false",
    "schedule.balance_data=false",
];
/// The phases of the open load, in seconds. The last one is followed by a second in which its calls can end.
const CALM: Range<u64> = 0..4;
const OVERLOAD: Range<u64> = 4..14;
const AFTERWARDS: Range<u64> = 14..39;
/// Each multiple of the capacity, with the least goodput as a fraction of the capacity.
const TARGETS: [(f64, f64); 2] = [(3.0, 0.8), (10.0, 0.6)];
/// A second counts as recovered if the p99 of the calls that began in it is at most this multiple of the calm one.
const P99_TIMES_MAX: f64 = 2.0;
const RECOVERY_SECONDS_MAX: f64 = 3.0;

const LOADS: [(&str, Load, Via); 8] = [
    ("the SDK's scans", Load::Scans, Via::Sdk),
    ("the SDK's puts", Load::Puts, Via::Sdk),
    ("the SDK's transactions", Load::Transactions, Via::Sdk),
    ("client-go's scans", Load::Scans, Via::ClientGo),
    ("client-go's puts", Load::Puts, Via::ClientGo),
    (
        "client-go's transactions",
        Load::Transactions,
        Via::ClientGo,
    ),
    ("a front's scans", Load::Scans, Via::Front),
    ("a front's puts", Load::Puts, Via::Front),
];

pub(crate) fn measure() -> Vec<Measurement> {
    let wanted = std::env::var("LOAD").unwrap_or_default();
    let mut results = Vec::new();
    for (name, load, via) in LOADS {
        for (factor, goodput_min) in TARGETS {
            let name = format!("{name}, {factor} ×");
            if name.contains(&wanted) {
                results.extend(measure_case(&name, load, via, factor, goodput_min));
            }
        }
    }
    results
}

fn measure_case(
    name: &str,
    load: Load,
    via: Via,
    factor: f64,
    goodput_min: f64,
) -> [Measurement; 4] {
    let cluster = Cluster::start(&SETTINGS);
    cluster.wait_for_leader_balance();
    let runtime = Runtime::new().expect("a runtime");
    let sender = Arc::new(runtime.block_on(Sender::prepare(&cluster, load, via)));
    if !matches!(load, Load::Scans) {
        runtime.block_on(closed_loop(&sender, CLOSED_TASKS[1], WARM_UP));
    }
    let rates =
        CLOSED_TASKS.map(|tasks| runtime.block_on(closed_loop(&sender, tasks, CLOSED_TIME)));
    let capacity = rates.into_iter().fold(0.0, f64::max);
    let elections = || cluster.metric("yadkv_store_raft_elections_total");
    let elections_before = elections().expect("the stores respond");
    let calls = runtime.block_on(open_loop(&sender, capacity, factor));
    let elections = elections().expect("the stores respond") - elections_before;
    drop(runtime);

    let succeeded = calls.iter().filter_map(|call| call.succeeded);
    let in_overload = succeeded.filter(|ended| OVERLOAD.contains(&ended.as_secs()));
    let goodput = in_overload.count() as f64 / OVERLOAD.count() as f64;
    let calm_p99 = p99(&calls, CALM);
    let by_second = Vec::from_iter(AFTERWARDS.map(|second| p99(&calls, second..second + 1)));
    let until_below = |limit: Duration| {
        let first = by_second.iter().position(|p99| *p99 <= limit);
        first.map_or(f64::INFINITY, |seconds| seconds as f64)
    };
    eprintln!("{name}: {capacity:.0}/s calm and {goodput:.0}/s overloaded");
    eprintln!("{name}: p99 {calm_p99:.0?} calm, and in each second afterwards {by_second:.0?}");
    [
        Measurement::at_least(
            format!("goodput of {name}"),
            goodput_min,
            goodput / capacity,
            "×",
        ),
        Measurement::at_most(
            format!("until 99 % of the calls succeed within 1 s after {name}"),
            RECOVERY_SECONDS_MAX,
            until_below(Duration::from_secs(1)),
            "s",
        ),
        Measurement::at_most(
            format!("until the p99 is back after {name}"),
            RECOVERY_SECONDS_MAX,
            until_below(calm_p99.mul_f64(P99_TIMES_MAX)),
            "s",
        ),
        Measurement::at_most(format!("elections with {name}"), 0.0, elections, ""),
    ]
}

/// A call, with its times since the start of the open load.
#[derive(Clone, Copy)]
struct Call {
    /// The time at which it was due, even if the client was too busy to start it.
    began: Duration,
    succeeded: Option<Duration>,
}

/// Returns the p99 of the calls that began in a phase. One without success counts as an hour.
fn p99(calls: &[Call], phase: Range<u64>) -> Duration {
    let began = calls
        .iter()
        .filter(|call| phase.contains(&call.began.as_secs()));
    let mut times = Vec::from_iter(began.map(|call| {
        let took = |ended: Duration| ended.saturating_sub(call.began);
        call.succeeded.map_or(Duration::from_hours(1), took)
    }));
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

async fn open_loop(sender: &Arc<Sender>, capacity: f64, factor: f64) -> Vec<Call> {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let mut running = JoinSet::new();
    let start = Instant::now();
    let mut began = Duration::ZERO;
    while began.as_secs() < AFTERWARDS.end {
        if began > start.elapsed() {
            tokio::time::sleep_until((start + began).into()).await;
        }
        while running.try_join_next().is_some() {}
        let number = {
            let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
            let succeeded = None;
            calls.push(Call { began, succeeded });
            calls.len() - 1
        };
        let (sender, calls) = (sender.clone(), calls.clone());
        running.spawn(async move {
            if sender.send().await {
                let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
                calls[number].succeeded = Some(start.elapsed());
            }
        });
        let is_overload = OVERLOAD.contains(&began.as_secs());
        let rate = capacity * if is_overload { factor } else { 0.5 };
        began += Duration::from_secs_f64(1.0 / rate);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
    calls.clone()
}

/// Returns the calls per second.
async fn closed_loop(sender: &Arc<Sender>, tasks: usize, time: Duration) -> f64 {
    let start = Instant::now();
    let task = |_| {
        let sender = sender.clone();
        tokio::spawn(async move {
            let mut succeeded = 0_u32;
            while start.elapsed() < time {
                succeeded += u32::from(sender.send().await);
            }
            succeeded
        })
    };
    let counts = join_all((0..tasks).map(task)).await;
    let succeeded: u32 = counts.into_iter().flatten().sum();
    f64::from(succeeded) / start.elapsed().as_secs_f64()
}
