//! The cluster metadata: PD's replicated state machine, and the leader's volatile heartbeat
//! reports.
//!
//! [`Cluster`] is the replicated part. A log entry carries a batch of commands. [`Cluster::apply`]
//! validates each against the state left by the earlier ones, and updates both memory and a write
//! batch. [`Cluster::set_applied`] adds the applied index, so that data and index are written atomically.
//! The batch is not synced, because the log replays whatever a crash loses.
//!
//! `load` builds the state from its records, `apply` and the files that it calls change it, and `query` reads it.
//!
//! # Invariants
//!
//! - Apply is deterministic, and a rejected command changes nothing.
//! - The id bound, the timestamp bound and the GC safe point never decrease.
//! - The regions tile the key space.
//! - An entry that is corrupt or too new stops the member; skipping it would make members diverge.
//!
//! See also "Safety hazards" in the manual.

mod access;
mod apply;
mod barriers;
pub mod bootstrap;
pub mod capacity;
mod error;
pub mod id_allocator;
pub mod jobs;
mod keyspaces;
mod load;
mod members;
pub(crate) mod metadata;
pub mod pending_regions;
mod query;
pub mod record;
pub mod region_load;
pub mod region_map;
mod regions;
pub mod reports;
pub mod slow_store;
mod stores;
pub mod tuning;

pub use error::{ApplyResult, CommandError};
pub use stores::is_drained;

use crate::cluster::jobs::Jobs;
use crate::cluster::region_map::RegionMap;
use crate::cluster::tuning::Tuning;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use yadkv_access::Table;
use yadkv_proto::codec;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Store;
use yadkv_proto::placementpb::{AccessRecord, ClusterRecord, KeyspaceRecord, LeaderHint};
use yadkv_proto::storagepb::Rule;

/// The name of keyspace 0, which exists from bootstrap.
pub const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// The replicated state machine.
#[derive(Debug, Default)]
pub struct Cluster {
    meta: ClusterRecord,
    stores: BTreeMap<StoreId, Store>,
    sequences: BTreeMap<StoreId, LogSequence>,
    /// The lowest log entry version among the stores, cached for heartbeat responses.
    entry_level: Option<u32>,
    regions: RegionMap,
    /// The regions that start at a manual split key, and until when that boundary is protected from
    /// merges, in milliseconds since the Unix epoch.
    protected_until: BTreeMap<RegionId, u64>,
    leaders: BTreeMap<RegionId, LeaderHint>,
    keyspaces: BTreeMap<String, KeyspaceRecord>,
    deleted_keyspaces: BTreeSet<u32>,
    rules: BTreeMap<String, Rule>,
    jobs: Jobs,
    access: AccessRecord,
    /// The policy, compiled when it is first needed.
    table: OnceLock<Table>,
    tuning: Tuning,
}

/// Returns the start and end keys of a keyspace's raw and transactional ranges.
pub fn keyspace_boundaries(keyspace: &KeyspaceRecord) -> [Bytes; 4] {
    // No larger id is ever allocated.
    codec::keyspace_borders(u16::try_from(keyspace.id).unwrap_or(u16::MAX))
}

#[cfg(test)]
mod tests;
