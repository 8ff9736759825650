//! The Prometheus metrics of a storage node.
//!
//! Names start with `yadkv_store_` and end with their unit; times are in seconds. Label values come
//! from closed sets, and the hot path looks nothing up by name.

pub mod access;
pub mod activity;
pub mod apply;
pub mod raft;
pub mod regions;
pub mod requests;
pub mod transactions;
pub mod watches;

use std::sync::Arc;
use yadkv_metrics::{Error, MetricRegistry};
use yadkv_storage_core::raftstore::read::LeaseRead;

pub const PREFIX: &str = "yadkv_store";

/// The metrics that are updated as events happen. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub requests: Arc<requests::RequestMetrics>,
    pub access: access::AccessMetrics,
    pub raft: raft::RaftMetrics,
    pub apply: apply::ApplyMetrics,
    pub regions: regions::RegionMetrics,
    pub watches: watches::WatchMetrics,
}

impl Metrics {
    /// Counts a read that needed no other store.
    pub fn count_local_read(&self, read: &LeaseRead) {
        if read.is_stale() {
            self.watches.stale_reads.inc()
        } else {
            self.requests.lease_reads.inc()
        }
    }

    pub fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        Ok(Self {
            requests: Arc::new(requests::RequestMetrics::new(meters)?),
            access: access::AccessMetrics::new(meters)?,
            raft: raft::RaftMetrics::new(meters)?,
            apply: apply::ApplyMetrics::new(meters)?,
            regions: regions::RegionMetrics::new(meters)?,
            watches: watches::WatchMetrics::new(meters)?,
        })
    }
}
