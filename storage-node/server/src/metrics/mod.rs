//! The Prometheus metrics of a storage node.
//!
//! Names start with `yadkv_store_` and end with their unit; times are in seconds. Label values come
//! from closed sets, and the hot path looks nothing up by name.

pub mod apply;
pub mod calls;
pub mod moves;
pub mod raft;
pub mod transactions;

use std::sync::Arc;
use yadkv_metrics::{Error, Meters};

pub const PREFIX: &str = "yadkv_store";

/// The metrics that are updated as events happen. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub calls: Arc<calls::Calls>,
    pub raft: raft::Raft,
    pub apply: apply::Apply,
    pub moves: moves::Moves,
}

impl Metrics {
    pub fn new(meters: &Meters) -> Result<Self, Error> {
        Ok(Self {
            calls: Arc::new(calls::Calls::new(meters)?),
            raft: raft::Raft::new(meters)?,
            apply: apply::Apply::new(meters)?,
            moves: moves::Moves::new(meters)?,
        })
    }
}
