//! Receives a snapshot, validating and buffering its records until the last chunk.
//!
//! Each chunk is acknowledged with the number of the next, and a duplicate is acknowledged again.
//! Neither engine is touched until the records form a valid state at the index in the snapshot's
//! header; the next round then installs it.
//!
//! A snapshot is accepted only if its index is beyond the commit index and the log has no matching
//! entry. Otherwise it is unnecessary, and installing it could discard later entries that this
//! member has acknowledged. If the log conflicts at that committed index, none of its entries from
//! there on was committed (Raft paper, section 7).
//!
//! One snapshot of at most [`STATE_BYTES_MAX`] is received at a time. It takes twice its size in
//! memory, as records and as a batch, and about four times during installation. A transfer that is
//! corrupt, out of order, too new or from another cluster is rejected with a reason. See also
//! "Safety hazards" in the manual.

use super::TRANSFER_FORMAT;
use crate::cluster::Cluster;
use crate::cluster::record::{self, Records};
use crate::planted::{self, Planted};
use crate::replica::group::Group;
use crate::replica::incarnation::Incarnations;
use std::time::Duration;
use yadkv_consensus::{ChunkDecoder, Role};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotHead, SnapshotPairs};

/// The size limit of a snapshot, about half a million regions. A lagging member cannot catch up
/// with a larger state.
const STATE_BYTES_MAX: usize = 128 << 20;

/// The time without a chunk after which a transfer is abandoned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a transfer by its leader, term and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) struct TransferId {
    pub(in crate::replica) from: PeerId,
    pub(in crate::replica) term: u64,
    pub(in crate::replica) number: u64,
}

/// The last log entry that a snapshot includes.
#[derive(Clone, Copy)]
struct LogPosition {
    index: Index,
    term: Term,
}

/// A partly received snapshot.
struct IncomingSnapshot {
    id: TransferId,
    cluster_id: u64,
    position: LogPosition,
    decoder: ChunkDecoder,
    records: Records,
    /// Replaces the whole state.
    batch: WriteBatch,
    last_chunk: Moment,
}

/// A complete snapshot that awaits installation.
#[derive(Debug)]
pub(in crate::replica) struct CompleteSnapshot {
    pub(in crate::replica) id: TransferId,
    pub(in crate::replica) cluster: Cluster,
    pub(in crate::replica) batch: WriteBatch,
}

impl IncomingSnapshot {
    fn begin(id: TransferId, head: &SnapshotHead, position: LogPosition, now: Moment) -> Self {
        let mut batch = WriteBatch::new();
        // A record that the leader has deleted is merely absent from the snapshot, and would otherwise survive
        // here.
        if !planted::is(Planted::PdOldStateKept) {
            for family in record::ALL {
                batch.delete_range(family, "", "");
            }
        }
        Self {
            id,
            cluster_id: head.cluster_id,
            position,
            decoder: ChunkDecoder::default(),
            records: Records::default(),
            batch,
            last_chunk: now,
        }
    }

    /// Adds a chunk. Returns true after the last one.
    fn add_chunk(&mut self, chunk: SnapshotChunk) -> Result<bool, String> {
        let pairs = self
            .decoder
            .decode(chunk)
            .map_err(|error| error.to_string())?;
        let Some(SnapshotPairs { family, pairs }) = pairs else {
            return Ok(true);
        };
        let known = |known: &yadkv_engine::ColumnFamily| u32::from(known.0) == family;
        let family = record::ALL.into_iter().find(known);
        let family = family.ok_or("records of an unknown column family: upgrade this member")?;
        for pair in pairs {
            let replicated = self.records.add(family, &pair.key, &pair.value);
            // A member that ignored a record would apply later entries to another state than the leader's.
            if !replicated.map_err(|error| error.to_string())? {
                return Err("a record of an unknown kind: upgrade this member".into());
            }
            self.batch.put(family, pair.key, pair.value);
        }
        if self.batch.bytes() > STATE_BYTES_MAX {
            Err(format!("more than {STATE_BYTES_MAX} bytes"))
        } else {
            Ok(false)
        }
    }

    fn finish(self) -> Result<CompleteSnapshot, String> {
        let cluster = Cluster::from_records(self.records).map_err(|error| error.to_string())?;
        if cluster.id().unwrap_or_default().0 != self.cluster_id
            || cluster.applied() != (self.position.index, self.position.term)
        {
            return Err("the records do not match the snapshot header".into());
        }
        Ok(CompleteSnapshot {
            id: self.id,
            cluster,
            batch: self.batch,
        })
    }
}

#[derive(Default)]
pub(in crate::replica) struct SnapshotReceiver {
    receiving: Option<IncomingSnapshot>,
    complete: Option<Box<CompleteSnapshot>>,
    /// The last installed snapshot, in case the leader repeats its final chunk.
    last_installed: Option<TransferId>,
    installed: u64,
}

impl SnapshotReceiver {
    /// Handles a chunk and returns the response, if one is due.
    pub(in crate::replica) fn on_chunk(
        &mut self,
        group: &Group,
        incarnations: &Incarnations,
        id: TransferId,
        chunk: SnapshotChunk,
        now: Now,
    ) -> Option<What> {
        // Ignore deposed leaders. A complete snapshot is acknowledged after its installation.
        let past = id.term < group.node.term().0 || group.node.role() == Role::Leader;
        let receiving = self.receiving.as_ref().map(|receiving| receiving.id);
        let older =
            receiving.is_some_and(|known| (known.term, known.number) > (id.term, id.number));
        if past || older || self.complete.is_some() {
            return None;
        }
        match self.receiving.take() {
            Some(receiving) if receiving.id == id => {
                self.continue_receiving(group, incarnations, receiving, chunk, now)
            }
            _ if self.last_installed == Some(id) => Some(What::Taken(true)),
            other if chunk.number != 0 => {
                self.receiving = other;
                Some(What::Refused("unknown snapshot transfer".into()))
            }
            _ => Some(self.begin_receiving(group, id, &chunk, now)),
        }
    }

    fn continue_receiving(
        &mut self,
        group: &Group,
        incarnations: &Incarnations,
        mut receiving: IncomingSnapshot,
        chunk: SnapshotChunk,
        now: Now,
    ) -> Option<What> {
        receiving.last_chunk = now.moment;
        let is_duplicate = chunk.number < receiving.decoder.expected();
        let finished = if is_duplicate {
            Ok(false)
        } else {
            receiving.add_chunk(chunk)
        };
        match finished {
            Ok(false) => {
                let wanted = receiving.decoder.expected();
                self.receiving = Some(receiving);
                Some(What::Wanted(wanted))
            }
            // The log may have caught up during the transfer. An installation would then discard acknowledged
            // entries.
            Ok(true) if !needs_snapshot(group, receiving.position) => Some(What::Taken(true)),
            Ok(true) => match receiving
                .finish()
                .and_then(|snapshot| check_membership(group, incarnations, snapshot))
            {
                Ok(snapshot) => {
                    self.complete = Some(Box::new(snapshot));
                    None
                }
                Err(reason) => Some(What::Refused(reason)),
            },
            Err(reason) => Some(What::Refused(reason)),
        }
    }

    fn begin_receiving(
        &mut self,
        group: &Group,
        id: TransferId,
        chunk: &SnapshotChunk,
        now: Now,
    ) -> What {
        match check_head(group, chunk.head.as_ref()) {
            Ok((_, position)) if !needs_snapshot(group, position) => What::Taken(true),
            Ok((head, position)) => {
                let receiving = IncomingSnapshot::begin(id, head, position, now.moment);
                let wanted = receiving.decoder.expected();
                self.receiving = Some(receiving);
                What::Wanted(wanted)
            }
            Err(reason) => What::Refused(reason),
        }
    }

    /// Abandons a stalled transfer.
    pub(in crate::replica) fn tick(&mut self, now: Moment) {
        let idle =
            |receiving: &mut IncomingSnapshot| now.since(receiving.last_chunk) >= IDLE_TIMEOUT;
        self.receiving.take_if(idle);
    }

    /// Returns whether a snapshot awaits installation, during which Raft is suspended.
    pub(in crate::replica) fn has_complete(&self) -> bool {
        self.complete.is_some()
    }

    pub(in crate::replica) fn take_complete(&mut self) -> Option<Box<CompleteSnapshot>> {
        self.complete.take()
    }

    pub(in crate::replica) fn on_installed(&mut self, id: TransferId) {
        self.last_installed = Some(id);
        self.installed += 1;
    }

    pub(in crate::replica) fn installed_count(&self) -> u64 {
        self.installed
    }
}

fn check_head<'a>(
    group: &Group,
    head: Option<&'a SnapshotHead>,
) -> Result<(&'a SnapshotHead, LogPosition), String> {
    let head = head.ok_or("the snapshot header is missing")?;
    if head.format != TRANSFER_FORMAT {
        let found = head.format;
        let known = TRANSFER_FORMAT;
        return Err(format!(
            "format {found}, but this member supports {known}: upgrade it"
        ));
    }
    let own = group.cluster.id().unwrap_or_default().0;
    if own != 0 && own != head.cluster_id {
        return Err(format!(
            "snapshot of cluster {}, but this is cluster {own}",
            head.cluster_id
        ));
    }
    let applied = head.applied.unwrap_or_default();
    if applied.index == 0 || applied.term == 0 || applied.term > head.term {
        return Err("the snapshot header is inconsistent".into());
    }
    Ok((
        head,
        LogPosition {
            index: Index(applied.index),
            term: Term(applied.term),
        },
    ))
}

/// Returns whether the local log cannot reach this index and term.
fn needs_snapshot(group: &Group, position: LogPosition) -> bool {
    let LogPosition { index, term } = position;
    index > group.node.commit() && group.node.term_at(index) != Some(term)
}

/// Rejects a snapshot with which this member could not start.
fn check_membership(
    group: &Group,
    incarnations: &Incarnations,
    snapshot: CompleteSnapshot,
) -> Result<CompleteSnapshot, String> {
    let formed = snapshot.cluster.member_ids();
    let listed = group.config.member_ids();
    let changed = !snapshot.cluster.members().is_empty();
    if changed && !formed.contains(&group.config.member.0) {
        return Err(format!(
            "its members are {formed:?}, which do not include this member"
        ));
    }
    if snapshot.cluster.id().is_some() && !changed && formed != listed {
        return Err(format!(
            "formed by members {formed:?}, but the configuration lists {listed:?}"
        ));
    }
    incarnations.check_snapshot(group, &snapshot.cluster)?;
    Ok(snapshot)
}
