//! The services of the PD leader.

pub mod deadlock;
pub mod gc;
pub mod query;
