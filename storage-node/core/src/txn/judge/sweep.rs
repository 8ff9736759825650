//! What no reader may ask for any more goes: old states, and the traces of transactions that are over.
//!
//! *Place*: a store asks it of the regions that it leads ([`super::super::garbage`]), stretch by stretch.
//!
//! *What stays of a key*: all that came after the safe point, and the newest state before it, unless that is a deletion.
//! ```text
//! safe point 20   k  31: put "d"   stays
//!                 k !18: put "c"   stays: whoever reads at 20 finds it
//!                 k !12: put "b"   goes
//!                 k !7:  deleted   goes
//! ```
//!
//! *Life of a stretch*: the next keys with something to delete → their latches → judged by what is stored then, and applied like a
//! command with these keys.
//!
//! *Why under latches*: the newest state may be a deletion that goes, while somebody puts the key.
//!
//! *Why through the log*: replicas stay equal, and nothing comes back by a snapshot.
//!
//! *Invariants*: a deletion goes with or after what it has deleted.
//!
//! *Limits*: [`KEYS_MAX`] keys and about [`ROWS_MAX`] rows go at once.
//!
//! *Next stop*: [`crate::apply`], where the region's safe point rises.

use super::{Rows, Verdict};
use crate::answer::ReadError;
use crate::layout::{DEFAULT, RecordError, WRITE};
use crate::txn::history::{History, damaged};
use crate::txn::record::{self, Content, State, Trace, versioned};
use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Error, Family, Snapshot};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::{SweepRequest, SweepResponse, TransactFamily, TransactRow};

/// Keys that are dealt with together. More: others wait longer for their latches.
const KEYS_MAX: usize = 256;
/// Rows that are deleted together: about 64 KiB of the log.
const ROWS_MAX: usize = 1024;
/// Rows that are looked at together. More: the thread does nothing else for longer than a few milliseconds.
const LOOKS_MAX: usize = 8192;

/// Whether a row that is written will have to be deleted by a sweep.
pub fn is_garbage(row: &TransactRow) -> bool {
    let Some(value) = &row.value else {
        return false;
    };
    match row.family() {
        TransactFamily::States => record::part(&row.key).1.is_some() || record::is_deletion(value),
        TransactFamily::Values => !record::is_value(value),
        TransactFamily::Locks => false,
    }
}

/// What a look at some rows has found.
#[derive(Default)]
struct Found {
    /// Keys with something to delete.
    keys: Vec<Bytes>,
    /// Rows of them that go.
    rows: usize,
    /// Rows that may go later.
    kept: u64,
    /// Where it has stopped, before the end.
    next: Option<Bytes>,
}

/// Tells whether a row goes, or may later; it is told whether it is the first of its key, and what is stored.
type Goes<'a> = dyn FnMut(bool, &[u8], &[u8]) -> Result<Option<bool>, RecordError> + 'a;

/// Looks at the rows of a family, key by key.
fn look(
    snapshot: &dyn Snapshot,
    family: Family,
    range: &KeyRange,
    goes: &mut Goes<'_>,
) -> Result<Found, Error> {
    let (mut found, mut looks, mut failure) = (Found::default(), 0, None);
    let mut last = Bytes::new();
    let visit = &mut |stored_key: &[u8], stored: &[u8]| {
        let (key, _) = record::part(stored_key);
        let is_first = last != key;
        if is_first {
            last = Bytes::copy_from_slice(key);
            let is_full = found.keys.len() >= KEYS_MAX || found.rows >= ROWS_MAX;
            if looks >= LOOKS_MAX || is_full {
                found.next = Some(last.clone());
                return ControlFlow::Break(());
            }
        }
        looks += 1;
        match goes(is_first, stored_key, stored) {
            Ok(Some(true)) => {
                found.rows += 1;
                if found.keys.last() != Some(&last) {
                    found.keys.push(last.clone());
                }
            }
            Ok(Some(false)) => found.kept += 1,
            Ok(None) => {}
            Err(error) => {
                failure = Some(damaged(key, &error));
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    };
    snapshot.scan(family, &range.start, &range.end, Direction::Forward, visit)?;
    failure.map_or(Ok(found), Err)
}

fn states(snapshot: &dyn Snapshot, range: &KeyRange, safe_point: u64) -> Result<Found, Error> {
    let mut is_behind = false;
    look(snapshot, WRITE, range, &mut |is_first, key, stored| {
        let state = State::decode(Bytes::copy_from_slice(stored))?;
        is_behind &= !is_first;
        if is_behind {
            return Ok(Some(true));
        }
        is_behind = state.commit.commit_ts <= safe_point;
        Ok(match is_behind && is_over(&state, safe_point) {
            true => Some(true),
            false => {
                let goes_later = record::part(key).1.is_some() || state.content == Content::Deleted;
                goes_later.then_some(false)
            }
        })
    })
}

/// Whether the newest state up to a safe point is a deletion of which nobody needs to know.
fn is_over(state: &State, safe_point: u64) -> bool {
    state.content == Content::Deleted && state.last().commit_ts <= safe_point
}

fn traces(snapshot: &dyn Snapshot, range: &KeyRange, safe_point: u64) -> Result<Found, Error> {
    look(snapshot, DEFAULT, range, &mut |_, key, stored| {
        if record::is_value(stored) {
            // It goes with its state.
            return Ok(None);
        }
        let (_, start_ts) = record::part(key);
        let trace = Trace::decode(Bytes::copy_from_slice(stored))?;
        Ok(Some(is_forgotten(
            &trace,
            start_ts.unwrap_or(0),
            safe_point,
        )))
    })
}

/// Whether nobody asks any more how a transaction has ended.
fn is_forgotten(trace: &Trace, start_ts: u64, safe_point: u64) -> bool {
    match trace {
        Trace::Value(_) => false,
        Trace::RolledBack => start_ts <= safe_point,
        Trace::OnlyLocked(commit_ts) => *commit_ts <= safe_point,
    }
}

/// Finds the next keys with something to delete.
pub fn find(
    request: SweepRequest,
    region: &KeyRange,
    snapshot: &dyn Snapshot,
) -> Result<SweepRequest, Error> {
    let mut rest = region.clone();
    rest.start = rest.start.max(request.from.clone());
    let safe_point = request.safe_point;
    let mut states_found = states(snapshot, &rest, safe_point)?;
    if let Some(next) = &states_found.next {
        rest.end = next.clone();
    }
    let traces_found = traces(snapshot, &rest, safe_point)?;
    if let Some(next) = &traces_found.next {
        rest.end = next.clone();
        states_found = states(snapshot, &rest, safe_point)?;
    }
    let mut keys = [states_found.keys, traces_found.keys].concat();
    keys.sort();
    keys.dedup();
    Ok(SweepRequest {
        keys,
        next: traces_found.next.or(states_found.next).unwrap_or_default(),
        kept: request.kept + states_found.kept + traces_found.kept,
        ..request
    })
}

/// Judges a stretch whose keys were found.
pub(super) fn judge(request: &SweepRequest, snapshot: &dyn Snapshot) -> Result<Verdict, ReadError> {
    let (mut rows, mut next) = (Rows::default(), request.next.clone());
    // They go with their states.
    let mut values = 0;
    for key in &request.keys {
        if !sweep((&mut rows, &mut values), key, request.safe_point, snapshot)? {
            // What is kept from here on is counted twice in this sweep; the next one counts anew.
            next = key.clone();
            break;
        }
    }
    let deleted = (rows.0.len() - values) as u64;
    Ok(Verdict::new(
        rows,
        StoreResponse::Sweep(SweepResponse {
            next,
            kept: request.kept,
            deleted,
            ..Default::default()
        }),
    ))
}

/// Deletes what no reader may ask for of a key; whether that is all.
fn sweep(
    (rows, values): (&mut Rows, &mut usize),
    key: &Bytes,
    safe_point: u64,
    snapshot: &dyn Snapshot,
) -> Result<bool, Error> {
    let history = History::new(snapshot, key);
    let has_room = |rows: &Rows| rows.0.len() < ROWS_MAX;
    if let Some(state) = history.state_at(safe_point)? {
        let commit_ts = state.commit.commit_ts;
        let older = versioned(key, commit_ts.saturating_sub(1));
        // The oldest first: what a deletion has hidden does not come back.
        each(
            snapshot,
            (WRITE, key, &older),
            Direction::Backward,
            &mut |stored_key, stored| {
                let state = State::decode(stored)?;
                rows.change(TransactFamily::States, stored_key, None);
                if state.content == Content::Long {
                    let value = versioned(key, state.commit.start_ts);
                    rows.change(TransactFamily::Values, value, None);
                    *values += 1;
                }
                Ok(has_room(rows))
            },
        )?;
        if !has_room(rows) {
            return Ok(false);
        }
        if is_over(&state, safe_point) {
            let newest = history.newest()?;
            let is_newest = newest.is_some_and(|newest| newest.commit == state.commit);
            let row = match is_newest {
                true => key.clone(),
                false => versioned(key, commit_ts),
            };
            rows.change(TransactFamily::States, row, None);
        }
    }
    let ended = versioned(key, safe_point);
    each(
        snapshot,
        (DEFAULT, key, &ended),
        Direction::Forward,
        &mut |stored_key, stored| {
            if !record::is_value(&stored) {
                let (_, start_ts) = record::part(&stored_key);
                let trace = Trace::decode(stored)?;
                if is_forgotten(&trace, start_ts.unwrap_or(0), safe_point) {
                    rows.change(TransactFamily::Values, stored_key, None);
                }
            }
            Ok(has_room(rows))
        },
    )?;
    Ok(has_room(rows))
}

/// Visits the rows of a key from one of its timestamps back to its first, as long as that is wanted.
fn each(
    snapshot: &dyn Snapshot,
    (family, key, from): (Family, &Bytes, &Bytes),
    direction: Direction,
    visit: &mut dyn FnMut(Bytes, Bytes) -> Result<bool, RecordError>,
) -> Result<(), Error> {
    let mut failure = None;
    let step = &mut |stored_key: &[u8], stored: &[u8]| {
        let row = Bytes::copy_from_slice(stored_key);
        match visit(row, Bytes::copy_from_slice(stored)) {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) => ControlFlow::Break(()),
            Err(error) => {
                failure = Some(damaged(key, &error));
                ControlFlow::Break(())
            }
        }
    };
    snapshot.scan(family, from, &versioned(key, 0), direction, step)?;
    failure.map_or(Ok(()), Err)
}
