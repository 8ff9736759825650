//! A store's PD client and the tasks that use it.
//!
//! The crate has no threads, sockets or clocks. It reaches PD through a [`Transport`], which extends
//! the SDK's runtime, and the rest of its store through a [`Host`]. The server and the simulation
//! implement both, and run the same tasks.
//!
//! | task | purpose |
//! |---|---|
//! | [`clearance`] | asks PD and the other stores, after a start or a pause, whether the store may serve |
//! | [`register`] | gets the store's id, registers it and creates its bootstrap regions |
//! | [`store_heartbeat`] | reports the store's statistics |
//! | [`region_heartbeat`] | reports the led regions, and receives operator steps |
//! | [`splits`] | allocates ids for splits, reports them, and looks up regions |
//! | [`lookups`] | fetches what a request waits for |
//! | [`commit_timestamps`] | fetches timestamps for blind writes of a hot key |
//! | [`closed_ts`] | starts closing rounds |
//! | [`deadlock`] | reports lock waits |
//! | [`foreign_locks`] | gets a tenant past the locks that it may not resolve |
//! | [`gc`] | reports resolved timestamps, and collects garbage |
//! | [`metadata_copy`] | refreshes the store's copy of PD's metadata |
//!
//! Ordinary reads and writes continue without PD; only the requests in [`lookups`] and [`commit_timestamps`] wait
//! for it.

pub mod clearance;
mod client;
pub mod closed_ts;
pub mod commit_timestamps;
pub mod deadlock;
pub mod foreign_locks;
pub mod gc;
mod host;
pub mod lookups;
pub mod metadata_copy;
pub mod region_heartbeat;
pub mod register;
pub mod splits;
pub mod store_heartbeat;
mod superseded;
mod witness;

pub use client::{Operators, Pd, Transport};
pub use host::{Host, LocalStore};
