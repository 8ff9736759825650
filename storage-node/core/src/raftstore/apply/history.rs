//! Describes each command for watches: in the region's [history](crate::region::history), and as
//! [live changes](crate::region::changes). Both are staged with the command's rows.

use super::replica::Replica;
use super::staged::{Savepoint, Staged};
use crate::closed_ts::stamp_clock::LEAD_MAX;
use crate::mvcc::{format, keys};
use crate::planted::{self, Planted};
use crate::region::changes::{Effect, KeyChange};
use crate::region::history::{REBUILT, rows};
use crate::region::layout::{self, HISTORY, RawValue};
use bytes::Bytes;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::GapCause;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{DataKind, TransactFamily, TransactRow};

/// Stamps the next command. As with the region clock, a merge source stops at `PrepareMerge`.
pub(super) fn stamp(replica: &mut Replica, entry_ts: Ts) {
    let state = &mut replica.applied.history;
    if replica.merging.is_none()
        && !(planted::is(Planted::StampPerEntry) && entry_ts == state.last_stamp)
    {
        state.stamp(entry_ts);
    }
}

/// Records that the current command changes data, and returns its stamp.
fn changed(replica: &mut Replica) -> Ts {
    let state = &mut replica.applied.history;
    state.changed(state.last_stamp);
    state.last_stamp
}

pub(super) fn raw_write(
    staged: &mut Staged,
    replica: &mut Replica,
    kind: DataKind,
    key: &Bytes,
    value: Option<&Bytes>,
    expires_ms: Option<u64>,
) {
    let stamp = changed(replica);
    if replica.applied.history.recording {
        let stored = value.map(|value| RawValue::stored(value.clone(), expires_ms));
        staged.put(
            HISTORY,
            rows::key(kind, key, stamp),
            stored.unwrap_or_else(|| Bytes::new().into()),
        );
    }
    if let Some(changes) = staged.changes() {
        changes.push(KeyChange {
            kind,
            key: key.clone(),
            stamp,
            effect: Effect::Raw {
                value: value.cloned(),
                expires_ms,
            },
        });
    }
}

/// Keeps only the last change of each key in one command, as the history does.
pub(super) fn keep_last_writes(staged: &mut Staged, since: Savepoint) {
    if let Some(changes) = staged
        .changes()
        .filter(|changes| changes.len() > since.changes + 1)
    {
        let mut written = changes.split_off(since.changes);
        // The sort is stable and `dedup_by` keeps the first of equal keys, which is then the last write.
        written.reverse();
        written.sort_by(|left, right| left.key.cmp(&right.key));
        written.dedup_by(|left, right| left.key == right.key);
        changes.append(&mut written);
    }
}

pub(super) fn delete_range(
    staged: &mut Staged,
    replica: &mut Replica,
    kind: DataKind,
    range: KeyRange,
) {
    let stamp = changed(replica);
    if replica.applied.history.recording {
        replica.marks.add_deletion(kind, &range, stamp);
        save_marks(staged, replica);
    }
    publish(
        staged,
        kind,
        range.start,
        stamp,
        Effect::DeleteRange { end: range.end },
    );
}

/// Records a change that no watch can follow.
pub(super) fn gap(
    staged: &mut Staged,
    replica: &mut Replica,
    kind: DataKind,
    range: KeyRange,
    cause: GapCause,
) {
    // No watch has started on a region without a stamp.
    if range.is_empty() || replica.applied.history.last_stamp == Ts::ZERO {
        return;
    }
    let stamp = changed(replica);
    replica.marks.add_gap(kind, &range, stamp, cause);
    save_marks(staged, replica);
    publish(
        staged,
        kind,
        range.start,
        stamp,
        Effect::Gap { end: range.end },
    );
}

fn publish(staged: &mut Staged, kind: DataKind, key: Bytes, stamp: Ts, effect: Effect) {
    if let Some(changes) = staged.changes() {
        changes.push(KeyChange {
            kind,
            key,
            stamp,
            effect,
        });
    }
}

pub(super) fn transact(staged: &mut Staged, replica: &mut Replica, rows: &[TransactRow]) {
    let state = &mut replica.applied.history;
    let commits = rows
        .iter()
        .filter(|row| row.commits)
        .filter_map(|row| format::commit_ts(row.value.as_ref()?));
    state.changed(commits.max().unwrap_or(Ts::ZERO));
    let Some(changes) = staged.changes() else {
        return;
    };
    for (position, row) in rows.iter().enumerate() {
        let key = format::split_ts(&row.key).0;
        let effect = match (row.family(), &row.value) {
            (TransactFamily::Locks, lock) => Effect::Lock(lock.clone()),
            (TransactFamily::States, Some(version))
                if row.commits || planted::is(Planted::MovedVersionIsChange) =>
            {
                // A commit moves the previous version to its timestamped key in the row just before the new
                // one.
                let moved = rows[..position].last().filter(|moved| {
                    moved.family == row.family && !moved.commits && moved.key.starts_with(key)
                });
                Effect::Commit {
                    version: version.clone(),
                    previous: moved.and_then(|moved| moved.value.clone()),
                }
            }
            _ => continue,
        };
        changes.push(KeyChange {
            kind: DataKind::of(true, keys::is_in_keyspace(key)),
            key: row.key.slice_ref(key),
            stamp: state.last_stamp,
            effect,
        });
    }
}

/// Applies `Track`.
pub(super) fn track(staged: &mut Staged, replica: &mut Replica, record: bool) {
    let range = replica.range();
    let state = &mut replica.applied.history;
    if state.from == REBUILT {
        // The lost replicas may have given out cursors that lead PD's time.
        state.from = state.last_stamp.after(LEAD_MAX);
        state.changed(state.from);
        for kind in DataKind::ALL {
            replica
                .marks
                .add_gap(kind, &range, state.from, GapCause::Recovered);
        }
    }
    set_recording(replica, record);
    save_marks(staged, replica);
}

/// Joins the histories of two regions, before the target's range grows.
pub(super) fn merge(target: &mut Replica, source: &mut Replica) {
    let record = target.applied.history.recording || source.applied.history.recording;
    set_recording(target, record);
    set_recording(source, record);
    target.applied.history.absorb(&source.applied.history);
    target.marks.0.append(&mut source.marks.0);
    target.marks.trim(&mut target.applied.history);
}

fn set_recording(replica: &mut Replica, record: bool) {
    let range = replica.range();
    let state = &mut replica.applied.history;
    // The history is complete only from here on. A cursor from before the last change must be refused.
    if std::mem::replace(&mut state.recording, record) != record {
        for kind in DataKind::RAW {
            replica
                .marks
                .add_gap(kind, &range, state.changed_ts, GapCause::NotRecorded);
        }
    }
}

fn save_marks(staged: &mut Staged, replica: &mut Replica) {
    replica.marks.trim(&mut replica.applied.history);
    staged.put_meta(layout::region_key(replica.applied.region), replica.record());
}
