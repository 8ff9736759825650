//! The simulation's speed, in seeds per minute on one core.

use crate::Measurement;
use std::process::{Command, Stdio};
use yadkv_test_kit::binary;

const SEEDS: &str = "60";
const SEEDS_A_MINUTE_MIN: f64 = 20.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let output = Command::new(binary().with_file_name("yadkv-simulation"))
        .args(["--seeds", SEEDS, "--jobs", "1"])
        .stderr(Stdio::inherit())
        .output()
        .expect("`make figures` builds it");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "a seed fails: {text}");
    // The last line looks like "60 seeds, 0 failed, 123.4 seeds per minute".
    let words: Vec<&str> = text.split_whitespace().collect();
    let rate = words.len().checked_sub(4).map(|at| words[at]);
    let rate = rate.and_then(|word| word.parse().ok());
    vec![Measurement::at_least(
        "simulation, one core",
        SEEDS_A_MINUTE_MIN,
        rate.expect("the rate is printed last"),
        "seeds per minute",
    )]
}
