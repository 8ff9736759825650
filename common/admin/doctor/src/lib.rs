//! The one definition of a cluster's health, for `yadkv ctl doctor`, `yadkv ctl cluster`, the console and PD's metrics.
//!
//! [`checks`] turns the [`facts`] into findings, and [`health`] classifies single regions. [`can_stop`] decides whether a
//! store may be stopped. The crate does no I/O: the command line or PD collects the facts and shows the findings.

mod backups;
pub mod can_stop;
mod certificates;
pub mod checks;
mod cluster;
pub mod facts;
pub mod finding;
mod fronts;
pub mod health;
mod problems;
pub mod runbook;
mod security;
mod servers;
