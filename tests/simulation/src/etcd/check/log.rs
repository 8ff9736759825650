//! Reads the log as the stores commit it, and replays it on the [model](super::model).
//!
//! The rows come from the stores' apply batches, not from a front, and include those that are cleaned later. They give the
//! order of all effects, also of undetermined requests and expiries. The decoder follows the documented format, so it
//! also notices a change of that.

use super::model::{State, Step, Timeline};
use crate::check::changes;
use bytes::{Buf, Bytes};
use prost::Message;
use yadkv_etcd_core::proto::frontpb::{DeletedKeys, StoredHead};
use yadkv_etcd_core::proto::mvccpb::KeyValue;
use yadkv_proto::yadkvpb::DataKind;

#[derive(Debug)]
pub(crate) enum Row {
    Put(KeyValue),
    Deletion { revision: i64, keys: DeletedKeys },
    Grant { lease: i64, ttl: i64 },
    Revocation { lease: i64, revision: i64 },
    Head { term: u64, head: StoredHead },
}

/// Returns the prefix of the row at a position.
pub(crate) fn key_prefix(position: u64) -> Bytes {
    Bytes::copy_from_slice(&position.to_be_bytes())
}

impl Row {
    pub(crate) fn decode(key: &Bytes, value: &Bytes) -> Result<Self, String> {
        let row = Self::parse(key.clone(), value.clone());
        row.ok_or_else(|| format!("the log has the malformed row {key:?}"))
    }

    fn parse(mut key: Bytes, value: Bytes) -> Option<Self> {
        let _position = key.try_get_u64().ok()?;
        Some(match key.try_get_u8().ok()? {
            b'p' => {
                let mod_revision = key.try_get_i64().ok()?;
                let create_revision = key.try_get_i64().ok()?;
                let version = key.try_get_i64().ok()?;
                let lease = key.try_get_i64().ok()?;
                let _size = key.try_get_u32().ok()?;
                Self::Put(KeyValue {
                    key,
                    create_revision,
                    mod_revision,
                    version,
                    value,
                    lease,
                })
            }
            b'd' => Self::Deletion {
                revision: key.try_get_i64().ok()?,
                keys: DeletedKeys::decode(value).ok()?,
            },
            b'g' => Self::Grant {
                lease: key.try_get_i64().ok()?,
                ttl: key.try_get_i64().ok()?,
            },
            b'r' => Self::Revocation {
                lease: key.try_get_i64().ok()?,
                revision: key.try_get_i64().ok()?,
            },
            b'h' => Self::Head {
                term: key.try_get_u64().ok()?,
                head: StoredHead::decode(value).ok()?,
            },
            _ => return None,
        })
    }
}

/// The log up to its last complete batch.
pub(crate) struct Log {
    pub(crate) timeline: Timeline,
    pub(crate) head: StoredHead,
    pub(crate) term: u64,
    /// The number of terms so far.
    pub(crate) terms: usize,
    /// The compaction revisions that heads have had.
    pub(super) compactions: Vec<i64>,
    /// The position of the first row that has not been read.
    pub(crate) next: u64,
    /// The rows whose head has not been read.
    batch: Vec<Row>,
}

impl Log {
    pub(crate) fn new() -> Self {
        Self {
            timeline: Timeline::new(),
            head: StoredHead {
                compacted: -1,
                ..StoredHead::default()
            },
            term: 0,
            terms: 0,
            compactions: Vec::new(),
            next: 0,
            batch: Vec::new(),
        }
    }

    /// Reads the rows that have been committed since the last call, up to the first gap.
    pub(crate) fn advance(&mut self, changes: &changes::Model, now: u64) -> Result<(), String> {
        for (key, versions) in changes.timelines_from(DataKind::TxnV2Data, key_prefix(self.next)) {
            // The commit of a batch's rows in another region may still be on its way.
            if !key.starts_with(&self.next.to_be_bytes()) {
                break;
            }
            let Some((value, _)) = versions.values().flatten().next() else {
                break;
            };
            self.next += 1;
            match Row::decode(key, value)? {
                Row::Head { term, head } => self.end_batch(term, head, now)?,
                row => self.batch.push(row),
            }
        }
        Ok(())
    }

    /// Checks that no position has been written twice.
    pub(crate) fn check_single(&self, changes: &changes::Model) -> Result<(), String> {
        let rows = changes.timelines_from(DataKind::TxnV2Data, Bytes::new());
        for (position, (key, versions)) in (0..self.next).zip(rows) {
            let writes = versions.values().flatten().count();
            if writes != 1 || !key.starts_with(&key_prefix(position)) {
                return Err(format!("the log has forked at the row {key:?}"));
            }
        }
        Ok(())
    }

    fn end_batch(&mut self, term: u64, head: StoredHead, now: u64) -> Result<(), String> {
        let first_step = self.timeline.steps.len();
        for row in std::mem::take(&mut self.batch) {
            let mut state = self.timeline.latest().clone();
            let Some(step) = replay(&mut state, &row) else {
                let before = self.timeline.latest();
                return Err(format!(
                    "the log has {row:?}, which cannot follow {before:?}"
                ));
            };
            let is_same_revision = state.revision == self.timeline.latest().revision;
            let timeline = &mut self.timeline;
            match (step, timeline.steps[first_step..].last_mut()) {
                (Step::Write(more), Some(Step::Write(events))) if is_same_revision => {
                    events.extend(more);
                    timeline.states.pop();
                }
                (Step::Write(_), _) if is_same_revision => {
                    return Err(format!("the log uses the revision of {row:?} twice"));
                }
                (step, _) => {
                    timeline.steps.push(step);
                    timeline.committed_by.push(now);
                }
            }
            timeline.states.push(state);
        }
        let revision = self.timeline.latest().revision;
        if head.revision != revision || head.compacted < self.head.compacted || term < self.term {
            let last = &self.head;
            return Err(format!(
                "the log is at revision {revision}, and has {head:?} after {last:?}"
            ));
        }
        if head.compacted > self.head.compacted {
            self.compactions.push(head.compacted);
        }
        self.terms += usize::from(term > self.term);
        self.term = term;
        self.head = head;
        Ok(())
    }
}

/// Applies a row. Returns `None` if it skips a revision, or disagrees with the state.
fn replay(state: &mut State, row: &Row) -> Option<Step> {
    let before = state.revision;
    let is_consecutive = |revision| revision == before || revision == before + 1;
    match *row {
        Row::Put(ref kv) => {
            let event = state.put(kv.mod_revision, kv.key.clone(), kv.value.clone(), kv.lease);
            let is_valid = is_consecutive(kv.mod_revision) && event.kv.as_ref() == Some(kv);
            is_valid.then(|| Step::Write(vec![event]))
        }
        Row::Deletion { revision, ref keys } => {
            // A single key has an empty `last`.
            let deleted = &keys.first..=(&keys.last).max(&keys.first);
            let events = state.delete(revision, |kv| deleted.contains(&&kv.key));
            let is_valid = is_consecutive(revision) && !events.is_empty();
            is_valid.then_some(Step::Write(events))
        }
        Row::Grant { lease, ttl } => {
            let is_new = state.leases.insert(lease, ttl).is_none();
            is_new.then_some(Step::Grant { lease, ttl })
        }
        Row::Revocation { lease, revision } => {
            state.leases.get(&lease)?;
            let step = state.revoke(lease);
            let expected = if step.events().is_empty() {
                0
            } else {
                state.revision
            };
            (revision == expected).then_some(step)
        }
        Row::Head { .. } => None,
    }
}
