//! The tools of operators, against real processes: PD's HTTP API, `ctl`, `verify` and the Kubernetes files.
#![allow(clippy::unwrap_used)]

mod diagnose;
mod keys;
mod kubernetes;
mod pd_api;
mod verify;

use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}
