//! Runs `yadkv bench` and parses its JSON report.

use serde_json::Value;
use std::process::{Command, Stdio};
use yadkv_test_kit::binary;

/// The results of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// Operations per second.
    pub(crate) rate: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

/// Runs a benchmark, and panics if it fails or any request fails.
pub(crate) fn run(arguments: &[String]) -> Run {
    let output = Command::new(binary())
        .args(["bench", "--json"])
        .args(arguments)
        .stderr(Stdio::inherit())
        .output()
        .expect("the binary starts");
    assert!(output.status.success(), "{arguments:?} fails");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["errors"], 0, "{arguments:?}: {report}");
    let number = |field: &str| report[field].as_f64().expect("a number");
    Run {
        rate: number("ops_per_s"),
        p50_us: number("p50_us"),
        p99_us: number("p99_us"),
    }
}
