//! The simulation's tests without injected bugs. [`seeds`] lists the variables that select their seeds.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod checks;
mod counting;
mod deaths;
mod disasters;
mod etcd;
mod fleet;
mod hot_keys;
mod overload;
mod races;
mod random;
mod random_fleets;
mod scenarios;
mod seeds;
mod serializable;
mod service;
mod slow_scans;
mod watches;
