//! The overhead of metrics as a share of a get's CPU time.
//!
//! Metrics cannot be switched off, so their updates are timed in isolation, on two contending
//! threads.

use super::Measurement;
use super::bench::run;
use std::hint::black_box;
use std::time::{Duration, Instant};
use yadkv_metrics::{Histogram, IntCounter, Meters, about};

const THREADS: u32 = 2;
const GETS: u32 = 5_000_000;
const PERCENT_MAX: f64 = 2.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let arguments = [
        "--workload",
        "get",
        "--clients",
        "256",
        "--records",
        "50000",
    ];
    let more = ["--warm-up", "2", "--seconds", "8"];
    let arguments: Vec<_> = arguments
        .iter()
        .chain(&more)
        .map(|&one| one.into())
        .collect();
    let get = run(&arguments);
    let whole = Duration::from_secs_f64((get.client_us + get.server_us) / 1e6);
    let percent = 100.0 * counting().as_secs_f64() / whole.as_secs_f64();
    let what = format!("metrics overhead in the {whole:?} of CPU time per get");
    vec![Measurement::at_most(what, PERCENT_MAX, percent, "%")]
}

/// Returns the time for one histogram and one counter update. Reading the clock is excluded,
/// because the lease check needs it anyway.
fn counting() -> Duration {
    let meters = Meters::new("figures");
    let seconds = meters.latency(about("get_seconds", "Gets.", "How long?"));
    let reads = meters.counter(about("reads_total", "Gets.", "How many?"));
    let (seconds, reads) = seconds.ok().zip(reads.ok()).expect("new names");
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| count(&seconds, &reads));
        }
    });
    began.elapsed() / GETS
}

fn count(seconds: &Histogram, reads: &IntCounter) {
    for get in 0..GETS {
        seconds.observe(black_box(f64::from(get % 1000) / 1e6));
        reads.inc();
    }
}
