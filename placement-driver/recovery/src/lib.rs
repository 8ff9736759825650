//! The coordinator of disaster recoveries: after [`lost_stores`], and after a [`lost_pd`].
//!
//! Both freeze all live stores, [plan](planner) from their inventories, and have them execute the plan. The
//! coordinator keeps no state, because the stores persist the plan. It reaches them through the SDK's
//! runtime, so the command line and the simulation run the same code.
//!
//! "Disaster recovery" in the manual's internals explains the design.

pub mod lost_pd;
pub mod lost_stores;
mod metadata;
mod planner;
mod report;
mod stores;

pub use report::{Confirmation, Error, Report, Result};
