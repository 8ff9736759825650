//! The integration tests of PD's core.
#![allow(clippy::unwrap_used)]

mod decommission;
mod harness;
mod levels;
mod limits;
mod request_fields;
mod safe_point;
mod scenarios;
mod scheduler_steps;
mod script;
mod snapshots;
mod timestamps;
mod wall_clock;
