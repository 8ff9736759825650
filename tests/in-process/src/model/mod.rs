//! PD members and stores on virtual time, a virtual network and disks in memory.
//!
//! They drive the same sans-IO cores as the servers, from an event queue instead of threads. The simulation adds faults and
//! checkers to this model, which may change in any release.

pub mod calls;
pub mod event;
pub mod event_log;
pub mod fault;
pub mod lifecycle;
pub mod machine;
pub mod network;
pub mod observer;
pub mod pd;
pub mod probes;
pub mod random;
pub mod runtime;
pub mod scheduler;
pub mod servers;
pub mod store;
pub mod tasks;
pub mod trace;
pub mod waiters;
