//! Watches and stale reads on real processes. `mixed_clients` also checks a watch under random faults.

mod catch_up;
mod command_line;
mod events;
mod examples;
mod fixture;
mod history;
mod limits;
mod remote;
mod scope;
mod service;
mod sharing;
mod snapshots;
mod stale;
mod start;
