//! The figures from which a server makes its metrics and its reports to PD.

use super::front::Front;
use crate::error::{Error, Result};
use std::sync::atomic::Ordering;

#[derive(Clone, Debug)]
pub struct Statistics {
    pub leads: bool,
    pub has_leader: bool,
    /// The last known reason why writes through this front fail.
    pub obstacle: Option<String>,
    /// The number of terms that this front has seen begin.
    pub leader_changes: u64,
    pub members: usize,
    /// The position of the last applied row.
    pub position: u64,
    pub revision: i64,
    /// The revisions that clients can still read, apart from the current one.
    pub retained_revisions: i64,
    /// The number of keys, including the deleted ones that are not compacted yet.
    pub keys: usize,
    pub leases: usize,
    pub watchers: usize,
    pub queued_writes: usize,
    /// The commands so far that have timed out or lost their leader.
    pub failed_writes: u64,
    pub index_bytes: usize,
    /// The two limits are the leader's, and zero if there is none.
    pub index_bytes_max: u64,
    pub value_bytes: u64,
    pub value_bytes_max: u64,
    pub cache_bytes: u64,
    /// The number of values that were read from the stores.
    pub cache_misses: u64,
}

impl Front {
    pub async fn keyspace_id(&self) -> Result<u32> {
        self.node.keyspace_id().await
    }

    pub fn statistics(&self) -> Statistics {
        let node = &self.node;
        let leads = node.flags.lock().is_leading;
        let has_leader = node.has_leader();
        let obstacle = node.obstacle.lock().clone();
        let state = node.state.read();
        let head = &state.head;
        let no_space = (leads && head.is_out_of_space).then(|| Error::NoSpace.to_string());
        Statistics {
            leads,
            has_leader,
            obstacle: no_space.or(obstacle.map(|obstacle| obstacle.reason)),
            leader_changes: state.leader_changes,
            members: head.members.len(),
            position: head.key.position.0,
            revision: head.revision.0,
            retained_revisions: head.revision.0 - head.compacted.0.max(1),
            keys: state.index.keys().len(),
            leases: state.index.grants().len(),
            watchers: node.hub.watchers(),
            queued_writes: node.queued_writes(),
            failed_writes: node.failed_writes.load(Ordering::Relaxed),
            index_bytes: state.index.bytes(),
            index_bytes_max: head.capacity.index_bytes,
            value_bytes: state.index.keys().value_bytes(),
            value_bytes_max: head.capacity.value_bytes,
            cache_bytes: node.values.cached_bytes(),
            cache_misses: node.values.misses(),
        }
    }
}
