//! The workloads of simulated clients. Each runs as a method of [`Work`], through the real SDK or
//! with handcrafted RPCs.
//!
//! Clients differ by their number in API version, attempt timeout, and whether they resend lost
//! writes.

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
