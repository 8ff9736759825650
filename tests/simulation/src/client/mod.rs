//! SDK clients in the simulation: their runtime, and the work they do.
//!
//! *Next stop*: [`work`].

pub mod bank;
pub mod client_go;
pub mod counters;
pub mod doubts;
pub mod foreign;
pub mod insider;
pub mod mortal;
pub mod returns;
pub mod rivals;
pub mod runtime;
pub mod seat;
pub mod session;
pub mod slow;
pub mod work;
