//! Applies the commands of a restore: `Fence` and `Ingest`. See [`crate::region::fence`].
//!
//! Ingestion reads nothing and takes no latches. That is safe because the restore has cleared the
//! range and the fence keeps clients out. All transactional rows of a restore get the same
//! timestamps, so a repeated batch writes the same bytes.

use super::error::Rejection;
use super::history;
use super::replica::Replica;
use super::rows::{delete, destroy_txn_range, put, put_raw};
use super::staged::Staged;
use crate::mvcc::format::{
    Commit, Content, SHORT_VALUE_MAX, TxnRecord, Version, expiry, versioned,
};
use crate::planted::{self, Planted};
use crate::region::fence::Fence;
use crate::region::layout::{DEFAULT, RAW, RAW2, WRITE};
use yadkv_proto::backuppb::Row;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::GapCause;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{self, DataKind, FenceAction, Ingest, Space};

/// Returns whether the fence rejects a client's command. The leader has already checked the
/// transactional commands that it evaluates.
pub(super) fn blocks(fence: Fence, operation: &Operation) -> bool {
    let raw = |space| match space {
        Space::RawV1 => DataKind::RawV1Data,
        Space::RawV2 => DataKind::RawV2Data,
    };
    fence.is_raised()
        && fence.covers(match operation {
            Operation::Write(write) => raw(write.space()),
            Operation::CompareAndSwap(cas) => raw(cas.space()),
            Operation::Increment(increment) => raw(increment.space()),
            Operation::DeleteRange(delete) => raw(delete.space()),
            Operation::DestroyRange(destroy) if destroy.v2 => DataKind::TxnV2Data,
            Operation::DestroyRange(_) => DataKind::TxnV1Data,
            _ => return false,
        })
}

/// Raises or lifts the fence, or clears the data behind it.
pub(super) fn change(
    staged: &mut Staged,
    replica: &mut Replica,
    change: &yadkvpb::Fence,
) -> Result<(), Rejection> {
    // A fence covers a whole region. One that also has keys outside the restored range must not be blocked or
    // cleared.
    if !KeyRange::new(change.start.clone(), change.end.clone()).covers(&replica.range()) {
        return Ok(());
    }
    let fence = &mut replica.applied.fence;
    // A delayed command of an earlier attempt could otherwise clear what a later one has restored.
    if change.token < fence.token {
        return Err(Rejection::Fenced(replica.applied.region));
    }
    fence.token = change.token;
    let before = *fence;
    match change.action() {
        FenceAction::Raise => fence.raise(change.kind()),
        FenceAction::Clear => clear(staged, replica),
        FenceAction::Lift => fence.kinds = 0,
    }
    // A restore commits below the closed timestamp, so watches cannot follow it.
    for kind in DataKind::ALL {
        if before.covers(kind) != replica.applied.fence.covers(kind) {
            history::gap(staged, replica, kind, replica.range(), GapCause::Restored);
        }
    }
    Ok(())
}

fn clear(staged: &mut Staged, replica: &mut Replica) {
    let fence = replica.applied.fence;
    let range = replica.range();
    for (kind, family) in [(DataKind::RawV1Data, RAW), (DataKind::RawV2Data, RAW2)] {
        if fence.covers(kind) {
            staged.delete_range(family, range.start.clone(), range.end.clone());
            replica.deleted.ranges += 1;
        }
    }
    for (kind, v2) in [(DataKind::TxnV1Data, false), (DataKind::TxnV2Data, true)] {
        if fence.covers(kind) {
            destroy_txn_range(staged, replica, v2, &range);
            // The history is gone, so older snapshots must fail instead of finding nothing.
            replica.applied.safe_point = replica.applied.safe_point.max(Ts(fence.token));
            replica.applied.restored_ts = Ts(fence.token);
        }
    }
}

/// Writes a batch of rows if it carries the token of the current fence.
pub(super) fn ingest(
    staged: &mut Staged,
    replica: &mut Replica,
    ingest: Ingest,
) -> Result<(), Rejection> {
    let kind = ingest.kind();
    // A batch that arrives after the fence has been lifted would overwrite what clients have written since.
    let checked = !planted::is(Planted::IngestIgnoresFence);
    if checked && !replica.applied.fence.admits(ingest.token, kind) {
        return Err(Rejection::Fenced(replica.applied.region));
    }
    let latest_expiry_ms = replica.applied.latest_expiry_ms;
    for row in ingest.rows {
        let family = match kind {
            DataKind::RawV1Data => RAW,
            DataKind::RawV2Data => RAW2,
            DataKind::TxnV1Data | DataKind::TxnV2Data => {
                write_version(staged, replica, row, Ts(ingest.start_ts), ingest.overwrites);
                continue;
            }
        };
        let expires_ms = (row.expires_ms != 0).then_some(row.expires_ms);
        match row.value {
            Some(value) => put_raw(staged, replica, family, row.key, value, expires_ms),
            None => delete(staged, replica, family, row.key),
        }
    }
    if planted::is(Planted::IngestStopsClock) {
        replica.applied.latest_expiry_ms = latest_expiry_ms;
    }
    Ok(())
}

/// Writes a key's only version. A delete undoes that without a tombstone, because no client has seen
/// the version.
fn write_version(
    staged: &mut Staged,
    replica: &mut Replica,
    row: Row,
    start_ts: Ts,
    overwrites: bool,
) {
    let content = match row.value {
        Some(value) if value.len() <= SHORT_VALUE_MAX => {
            if overwrites {
                delete(staged, replica, DEFAULT, versioned(&row.key, start_ts));
            }
            Content::Short(value)
        }
        Some(value) => {
            let key = versioned(&row.key, start_ts);
            let value = TxnRecord::Value(value);
            put(staged, replica, DEFAULT, key, value.encode().into());
            Content::Long
        }
        None => {
            delete(staged, replica, DEFAULT, versioned(&row.key, start_ts));
            return delete(staged, replica, WRITE, row.key);
        }
    };
    let version = Version {
        commit: Commit {
            start_ts,
            commit_ts: start_ts.next(),
        },
        content,
        locked: None,
        expires_ms: expiry(row.expires_ms),
    };
    put(staged, replica, WRITE, row.key, version.encode().into());
}
