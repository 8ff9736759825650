//! One run of `yadkv bench`.
//!
//! *Next stop*: [`super::speed`], [`super::sustained`].

use serde_json::Value;
use std::process::{Command, Stdio};
use yadkv_tests::binary;

/// What a run says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// Answers a second.
    pub(crate) rate: f64,
    /// Microseconds that half of the answers took at most.
    pub(crate) p50_us: f64,
    /// The same of 99 %.
    pub(crate) p99_us: f64,
    /// Processor time of the client for an answer, microseconds.
    pub(crate) client_us: f64,
    /// The same of the servers; NaN if they are not known.
    pub(crate) server_us: f64,
    /// Microseconds of a round's write, sync, commit and apply, if they are known.
    pub(crate) round_us: Option<[f64; 4]>,
}

/// Runs it; panics if it fails or a client saw an error.
pub(crate) fn run(arguments: &[String]) -> Run {
    run_on(0, arguments)
}

/// Likewise on a disk whose every sync takes so many milliseconds longer.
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
        client_us: number("client_us_per_op"),
        server_us: report["server_us_per_op"].as_f64().unwrap_or(f64::NAN),
        round_us: report.get("rounds").map(|rounds| {
            ["write_us", "sync_us", "commit_us", "apply_us"]
                .map(|step| rounds[step].as_f64().expect("a number"))
        }),
    }
}
