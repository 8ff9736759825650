//! The Prometheus metrics of a storage node.
//!
//! Names start with `yadkv_store_` and end with their unit; times are in seconds. Label values come
//! from closed sets, and the hot path looks nothing up by name.

pub mod apply;
pub mod raft;
pub mod regions;
pub mod requests;
pub mod transactions;

use std::sync::Arc;
use yadkv_metrics::{Error, Meters};

pub const PREFIX: &str = "yadkv_store";

/// The metrics that are updated as events happen. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub requests: Arc<requests::RequestMetrics>,
    pub raft: raft::RaftMetrics,
    pub apply: apply::ApplyMetrics,
    pub regions: regions::RegionMetrics,
}

impl Metrics {
    pub fn new(meters: &Meters) -> Result<Self, Error> {
        Ok(Self {
            requests: Arc::new(requests::RequestMetrics::new(meters)?),
            raft: raft::RaftMetrics::new(meters)?,
            apply: apply::ApplyMetrics::new(meters)?,
            regions: regions::RegionMetrics::new(meters)?,
        })
    }
}
