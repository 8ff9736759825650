//! The cost of mutual TLS, from alternating runs with and without it.

use super::Measurement;
use super::bench::run;

const ROUNDS: usize = 3;
const SECONDS: &str = "8";
/// The minimum throughput relative to plaintext.
const RATIO_MIN: f64 = 0.75;

/// Measures puts and gets of 256 clients.
pub(crate) fn measure() -> Vec<Measurement> {
    ["put", "get"].map(result).into()
}

fn result(workload: &str) -> Measurement {
    let rate = |more: &[&str]| {
        let arguments = [
            &["--workload", workload, "--clients", "256"][..],
            &["--records", "50000", "--warm-up", "2"],
            &["--seconds", SECONDS],
            more,
        ];
        let arguments: Vec<_> = arguments.concat().iter().map(|&one| one.into()).collect();
        run(&arguments).rate
    };
    let mut ratios: Vec<f64> = (0..ROUNDS).map(|_| rate(&["--tls"]) / rate(&[])).collect();
    ratios.sort_by(f64::total_cmp);
    let what = format!("{workload} with TLS, 256 clients, relative to plaintext; median of three");
    Measurement::at_least(what, RATIO_MIN, ratios[ROUNDS / 2], "×")
}
