//! Watches and stale reads on real processes. `mixed_clients` also checks a watch under random faults.

mod command_line;
mod events;
mod examples;
mod fixture;
mod history;
mod limits;
mod service;
mod stale;
