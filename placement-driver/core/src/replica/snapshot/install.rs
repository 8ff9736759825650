//! Installs a received snapshot in place of the local state.
//!
//! | step | engine | effect |
//! |---|---|---|
//! | replace | state, synced | only the snapshot's records remain, plus a marker with its index and term |
//! | reset | log, synced | the log starts at that index; term and vote are kept |
//! | reopen | | a new Raft node starts, and withholds its vote as after a restart |
//! | unmark | state, not synced | the marker is deleted |
//!
//! Unlike a region's data, PD's state is small enough to be replaced in one atomic batch. A crash
//! therefore leaves one of three states:
//!
//! 1. No marker. The member is unchanged and receives the snapshot again.
//! 2. A marker, and a log that starts before its index. The log may be short or conflicting, so
//!    [`resume`] resets it before Raft loads. It has not been used since the replacement, so no
//!    newer vote or entry is lost.
//! 3. A marker, and a log that starts at or after its index. Only the deletion was lost. The log is
//!    kept, because it may hold entries acknowledged since.
//!
//! The start of a log never moves back, so it distinguishes cases 2 and 3. The old log is untouched
//! until the new state is durable, and the member neither handles nor sends Raft messages until it
//! has reopened.
//!
//! The write blocks the driver thread, for seconds on a slow disk. A lagging member serves no
//! requests anyway, and the leader waits for it. See also "Safety hazards" in the manual.

use super::receive::CompleteSnapshot;
use crate::cluster::Cluster;
use crate::cluster::record::{self, FORMAT, LoadError};
use crate::config::Config;
use crate::error::{Fatal, OpenError};
use crate::planted::{self, Planted};
use crate::replica::group::{GROUP, Group};
use yadkv_consensus::{LogPosition, LogStore};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, Term};
use yadkv_proto::placementpb::ArrivedRecord;
use yadkv_proto::time::Now;

/// Replaces the state on disk, and returns the batch that resets the log.
pub(in crate::replica) fn begin(
    group: &Group,
    snapshot: &mut CompleteSnapshot,
) -> Result<WriteBatch, Fatal> {
    let (index, term) = snapshot.cluster.applied();
    let position = LogPosition { index, term };
    tracing::info!(index = index.0, term = term.0, "installing a snapshot");
    let marker = ArrivedRecord {
        format: FORMAT,
        index: index.0,
        term: term.0,
    };
    let mut state = std::mem::take(&mut snapshot.batch);
    let record = record::encode(&marker);
    state.put(record::META, record::SNAPSHOT_MARKER_KEY, record);
    // The state must be durable before the log is reset, or a crash would leave neither.
    group.kv.write(state, Durability::Synced)?;
    let mut batch = WriteBatch::new();
    let reset = group
        .log
        .reset(GROUP, group.config.member, position, &mut batch);
    reset.map_err(|error| Fatal::Log(error.to_string()))?;
    Ok(batch)
}

/// Continues from the snapshot's state, once the log reset is durable.
pub(in crate::replica) fn finish(
    group: &mut Group,
    cluster: Cluster,
    now: Now,
) -> Result<(), Fatal> {
    group.reopen(cluster, now)?;
    Ok(delete_marker(&*group.kv)?)
}

/// Completes an installation that a crash interrupted. Must run before Raft loads.
pub(in crate::replica) fn resume(
    config: &Config,
    kv: &dyn Engine,
    log: &LogStore,
) -> Result<(), OpenError> {
    let found = kv.get(record::META, record::SNAPSHOT_MARKER_KEY)?;
    let Some(bytes) = found else {
        return Ok(());
    };
    let marker: ArrivedRecord = record::decode(record::META, record::SNAPSHOT_MARKER_KEY, &bytes)?;
    let position = LogPosition {
        index: Index(marker.index),
        term: Term(marker.term),
    };
    if position.index == Index(0) {
        let reason = "the snapshot index is 0";
        return Err(LoadError::corrupt(record::META, record::SNAPSHOT_MARKER_KEY, reason).into());
    }
    let kept = planted::is(Planted::PdLogKeptOnResume);
    // A log that is already reset may have entries that this member has acknowledged since.
    if log.truncated_index(GROUP)? < Some(position.index) && !kept {
        let mut batch = WriteBatch::new();
        log.reset(GROUP, config.member, position, &mut batch)?;
        log.engine().write(batch, Durability::Synced)?;
    }
    Ok(delete_marker(kv)?)
}

/// Deletes the marker. The log reset must be durable.
fn delete_marker(kv: &dyn Engine) -> yadkv_engine::Result<()> {
    let mut batch = WriteBatch::new();
    batch.delete(record::META, record::SNAPSHOT_MARKER_KEY);
    kv.write(batch, Durability::Buffered)
}
