//! Runs seeds in parallel, each on one thread.

use crate::planted;
use crate::run::Report;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// Returns the number of available CPUs.
pub fn cpu_count() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Runs seeds on `jobs` threads and passes each report to the callback, in completion order.
pub fn run_many(
    seeds: Range<u64>,
    jobs: usize,
    run: fn(u64) -> Report,
    reported: impl Fn(Report) + Sync,
) {
    let next = AtomicU64::new(seeds.start);
    let bug = planted::active();
    let work = || {
        planted::set(bug);
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            reported(run(seed));
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
}
