//! Put throughput relative to etcd with added fsync latency, and a breakdown of the write path's
//! time.
//!
//! Both systems run under `slow-disk`, which must be next to this binary.

use super::comparison::{Case, Quantity, case, comparison, median, rounds};
use crate::Measurement;

/// The latencies added to every fsync.
const SLOWER_MS: [u32; 3] = [0, 1, 5];

fn puts(target: &'static str, slower_ms: u32) -> Case {
    case(target, "put", 256).slower(slower_ms)
}

pub(crate) fn measure() -> Vec<Measurement> {
    let comparisons =
        SLOWER_MS.map(|ms| comparison(Quantity::Rate, puts("yadkv", ms), puts("etcd", ms), 5.0));
    let mut all = Vec::new();
    let results = rounds(&comparisons, |runs| all.push(runs.clone()));
    println!(
        "| added fsync latency | write µs | sync µs | proposal to commit µs | apply µs |\n|---|---|---|---|---|"
    );
    for ms in SLOWER_MS {
        let times = all
            .iter()
            .map(|runs| runs[&puts("yadkv", ms)].round_us.expect("store metrics"));
        let [write, sync, commit, apply] =
            std::array::from_fn(|step| median(times.clone().map(|us| us[step]).collect()));
        println!("| {ms} ms | {write:.0} | {sync:.0} | {commit:.0} | {apply:.0} |");
    }
    println!();
    results
}
