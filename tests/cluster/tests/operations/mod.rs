//! The tools of operators, against real processes: PD's HTTP API, `ctl` and `verify`.

mod diagnose;
mod keys;
mod pd_api;
mod slow;
mod verify;

use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
