//! An open load of several times a store's capacity, between two calm phases.
//!
//! A greedy client starts calls at a fixed rate, whether or not earlier ones have ended. Its store must keep its goodput,
//! serve nobody who has gone, keep serving a light client, and be quick again soon after the overload.

use super::{start, unless_violated};
use crate::scheduler::Capacity;
use crate::workload::ClientTask;
use crate::world::World;
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{RawClient, ScanOptions};

/// The calls per second that a store can serve, of either kind.
const CALLS_PER_SECOND: u64 = 100;
const VALUE_BYTES: usize = 64 << 10;
const CAPACITY: Capacity = Capacity {
    scan_threads: 2,
    scan_time: Duration::from_millis(2 * 1000 / CALLS_PER_SECOND),
    applied_bytes_per_second: CALLS_PER_SECOND * VALUE_BYTES as u64,
};
/// The phases, in milliseconds since the first call.
const OVERLOAD: Range<u64> = 2000..8000;
const RECOVERED: Range<u64> = 11_000..13_000;
const LIGHT_INTERVAL_MS: u64 = 200;
/// The slowest call of the light client, and of the greedy one after its recovery.
const LATENCY_MAX_MS: u64 = 1000;
/// The clients with default options and API V2.
const GREEDY: usize = 3;
const LIGHT: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Scans,
    Puts,
}

/// The statistics of a run.
#[derive(Debug)]
pub struct Report {
    /// The successful calls during the overload, as a fraction of the capacity.
    pub goodput: f64,
    pub slowest_light_ms: u64,
    pub slowest_recovered_ms: u64,
}

/// A call, with its times in milliseconds since the first one.
struct Call {
    began: u64,
    /// `None` while it runs, and if it has failed.
    succeeded: Option<u64>,
}

type Calls = Arc<Mutex<Vec<Call>>>;

/// Returns the load of a seed, and its multiple of the capacity.
pub fn load_of(seed: u64) -> (Load, u64) {
    let load = [Load::Scans, Load::Puts][seed as usize % 2];
    (load, [10, 3][seed as usize / 2 % 2])
}

pub fn run(seed: u64) -> Result<Report, String> {
    let (load, factor) = load_of(seed);
    let world = &mut World::new(seed, 3);
    world.scheduler.lock().steady = true;
    start(world)?;
    world.scheduler.lock().capacity = Some(CAPACITY);
    let greedy = Calls::default();
    let interval = move |ms| {
        if OVERLOAD.contains(&ms) {
            Duration::from_secs(1) / (factor * CALLS_PER_SECOND) as u32
        } else {
            Duration::from_secs(2) / CALLS_PER_SECOND as u32
        }
    };
    let task = world.client_task(GREEDY);
    world.spawn(GREEDY, offer(task, load, interval, greedy.clone()));
    let light = Calls::default();
    let interval = |_| Duration::from_millis(LIGHT_INTERVAL_MS);
    let task = world.client_task(LIGHT);
    world.spawn(LIGHT, offer(task, load, interval, light.clone()));

    let missed_leaders = world.scheduler.lock().missed_leaders;
    let time = Duration::from_millis(RECOVERED.end + 2 * LATENCY_MAX_MS);
    unless_violated(world, |world| world.run_for(time))?;

    let scheduler = world.scheduler.lock();
    if scheduler.served_in_vain > 0 {
        let count = scheduler.served_in_vain;
        return Err(format!(
            "{count} requests are served for callers who have gone"
        ));
    }
    if scheduler.missed_leaders > missed_leaders {
        return Err("the overload causes an election".into());
    }
    let succeeded = succeeded_in(&greedy, OVERLOAD) + succeeded_in(&light, OVERLOAD);
    let possible = CALLS_PER_SECOND * (OVERLOAD.end - OVERLOAD.start) / 1000;
    let report = Report {
        goodput: succeeded as f64 / possible as f64,
        slowest_light_ms: slowest(&light, 0..RECOVERED.end),
        slowest_recovered_ms: slowest(&greedy, RECOVERED),
    };
    if report.goodput < 0.8 {
        return Err(format!("the goodput collapses: {report:?}"));
    }
    if report.slowest_light_ms > LATENCY_MAX_MS {
        return Err(format!("the light client is held up: {report:?}"));
    }
    if report.slowest_recovered_ms > LATENCY_MAX_MS {
        return Err(format!("the store does not recover: {report:?}"));
    }
    Ok(report)
}

fn succeeded_in(calls: &Calls, phase: Range<u64>) -> usize {
    let calls = calls.lock();
    let ends = calls.iter().filter_map(|call| call.succeeded);
    ends.filter(|ended| phase.contains(ended)).count()
}

/// Returns the longest time of the calls that began in a phase. One without success takes for ever.
fn slowest(calls: &Calls, phase: Range<u64>) -> u64 {
    let calls = calls.lock();
    let began = calls.iter().filter(|call| phase.contains(&call.began));
    let times = began.map(|call| call.succeeded.map_or(u64::MAX, |ended| ended - call.began));
    times.max().unwrap_or(u64::MAX)
}

/// Starts a call after each interval, which depends on the time.
async fn offer(task: ClientTask, load: Load, interval: impl Fn(u64) -> Duration, calls: Calls) {
    let raw = task.connect(|| task.runtime()).await.raw();
    let runtime = Arc::new(task.runtime());
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let first = runtime.now();
    loop {
        let began = runtime.now().since(first).as_millis() as u64;
        if began >= RECOVERED.end {
            return;
        }
        let number = calls.lock().len();
        calls.lock().push(Call {
            began,
            succeeded: None,
        });
        let (raw, value, calls, clock) =
            (raw.clone(), value.clone(), calls.clone(), runtime.clone());
        let call = async move {
            if send(&raw, load, value).await {
                let ended = clock.now().since(first).as_millis() as u64;
                calls.lock()[number].succeeded = Some(ended);
            }
        };
        runtime.spawn(call.boxed());
        runtime.sleep(interval(began)).await;
    }
}

/// Returns whether the call has succeeded.
async fn send(raw: &RawClient, load: Load, value: Bytes) -> bool {
    match load {
        Load::Scans => {
            let options = ScanOptions::default();
            raw.scan_all("load/", "load/~", options).await.is_ok()
        }
        Load::Puts => raw.put("load/key", value).await.is_ok(),
    }
}
