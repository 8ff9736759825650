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
    /// The mean durations of log write, log sync, commit and apply, if the stores reported them.
    pub(crate) round_us: Option<[f64; 4]>,
}

/// Runs a benchmark, and panics if it fails or any request fails.
pub(crate) fn run(arguments: &[String]) -> Run {
    run_on(0, arguments)
}

/// Runs a benchmark with `slower_ms` added to every fsync.
pub(crate) fn run_on(slower_ms: u32, arguments: &[String]) -> Run {
    let program = binary();
    let mut command = match slower_ms {
        0 => Command::new(program),
        more => {
            let mut slowed = Command::new(program.with_file_name("slow-disk"));
            slowed.arg(format!("{more}ms")).arg(program);
            slowed
        }
    };
    let output = command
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
        round_us: report.get("rounds").map(|rounds| {
            ["write_us", "sync_us", "commit_us", "apply_us"]
                .map(|step| rounds[step].as_f64().expect("a number"))
        }),
    }
}
