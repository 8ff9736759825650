//! Drives MVCC garbage collection (GC) in the regions that this store leads.
//!
//! 1. PD announces a target timestamp in the past.
//! 2. Each leader scans for locks at or below the target and reports its resolved timestamp
//!    ([`resolved_ts`]). The lock resolver handles abandoned locks.
//! 3. The minimum over all regions becomes the safe point.
//! 4. Leaders delete the versions that are obsolete at the safe point
//!    ([`crate::txn::commands::gc`]).
//!
//! All regions must be resolved first because a lock's primary may be in another region, and its
//! commit record is needed until the transaction's last lock is gone.
//!
//! A region is resolved only up to its [closed timestamp](crate::closed_ts::replica), so it stays
//! resolved, and a hibernating one need not wake.
//!
//! A scan passes the [`LOCKS_MAX`] oldest transactions to the resolver, because those hold the safe point back.

use crate::mvcc::format;
use crate::mvcc::key_reader::corrupt;
use crate::mvcc::unresolved::UnresolvedLock;
use crate::region::layout::{DEFAULT, LOCK, WRITE};
use crate::region::registry::RegionRegistry;
use crate::region::view::RegionView;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_engine::{Direction, Engine, Error};
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ResolvedRange, SweepRequest, SweepResponse};

pub const LOCKS_MAX: usize = 1024;
/// Bytes that GC may scan per garbage row: a thousand rows justify scanning a 96 MiB region. A
/// larger value wastes I/O; a smaller one leaves more garbage for reads to skip.
const BYTES_PER_ROW: u128 = 100 << 10;

/// The result of a region's lock scan.
#[derive(Debug, PartialEq)]
pub struct Resolved {
    /// The region's key range and resolved timestamp.
    pub range: ResolvedRange,
    /// One lock each of some unresolved transactions.
    pub unresolved: Vec<UnresolvedLock>,
}

/// Computes a region's resolved timestamp, capped at `target`. Returns `None` on a follower, and before
/// the region's first closing round.
pub fn resolved_ts(
    view: &RegionView,
    engine: &dyn Engine,
    target: Ts,
) -> Result<Option<Resolved>, Error> {
    let target = target.min(view.closed_ts().get());
    if target == Ts::ZERO || !view.raft().is_leader() {
        return Ok(None);
    }
    let mut ts = target;
    // One lock of each transaction, by its start timestamp and its primary key.
    let mut oldest = BTreeMap::new();
    let mut failure = None;
    let range = view.range();
    let mut note = |key: &[u8], stored: &[u8]| {
        let lock = format::decode_lock(Bytes::copy_from_slice(stored));
        let lock = lock.map_err(|error| corrupt(key, &error))?;
        if Ts(lock.start_ts) <= target {
            ts = ts.min(Ts(lock.start_ts).prev());
            let mut unresolved = UnresolvedLock::new(key, &lock)?;
            // A slice would keep the whole record in memory, with its list of secondary keys.
            unresolved.lock.primary_lock = Bytes::copy_from_slice(&lock.primary);
            let transaction = (lock.start_ts, unresolved.lock.primary_lock.clone());
            oldest.entry(transaction).or_insert(unresolved);
            if oldest.len() > LOCKS_MAX {
                oldest.pop_last();
            }
        }
        Ok(())
    };
    let visit = &mut |key: &[u8], stored: &[u8]| match note(key, stored) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            failure = Some(error);
            ControlFlow::Break(())
        }
    };
    let snapshot = engine.snapshot();
    snapshot.scan(LOCK, &range.start, &range.end, Direction::Forward, visit)?;
    if let Some(error) = failure {
        return Err(error);
    }
    // A replica that was deleted or replaced during the scan may have hidden locks.
    if !view.is_current() {
        return Ok(None);
    }
    let unresolved = oldest.into_values().collect();
    let start = range.start.clone();
    let end = range.end.clone();
    let range = ResolvedRange {
        start,
        end,
        ts: ts.0,
    };
    Ok(Some(Resolved { range, unresolved }))
}

/// Coalesces adjacent ranges with the same resolved timestamp.
pub fn coalesce(mut ranges: Vec<ResolvedRange>) -> Vec<ResolvedRange> {
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    let mut joined: Vec<ResolvedRange> = Vec::new();
    for next in ranges {
        match joined.last_mut() {
            Some(last) if last.end == next.start && last.ts == next.ts && !last.end.is_empty() => {
                last.end = next.end;
            }
            _ => joined.push(next),
        }
    }
    joined
}

/// Returns the garbage rows in the regions that this store leads, including those above the safe
/// point.
pub fn garbage_rows(registry: &RegionRegistry) -> u64 {
    let led = registry.all().into_iter();
    led.filter(|view| view.lease().delegate().is_some())
        .map(|view| view.applied().garbage())
        .fold(0, u64::saturating_add)
}

/// Returns the led regions that are worth collecting, most garbage first. A row that has waited for
/// one GC life time justifies scanning [`BYTES_PER_ROW`].
pub fn due_regions(
    registry: &RegionRegistry,
    engine: &dyn Engine,
    safe_point: Ts,
    life_ms: u64,
) -> Vec<Arc<RegionView>> {
    let is_due = |view: &Arc<RegionView>| {
        let garbage = view.applied().garbage();
        let before = view.applied().safe_point();
        if garbage == 0 || before >= safe_point || !view.raft().is_leader() {
            return false;
        }
        let waited_ms = safe_point.physical_ms() - before.physical_ms();
        let range = view.range();
        let bytes = [WRITE, DEFAULT].map(|family| {
            let extent = engine.approximate_size(family, &range.start, &range.end);
            extent.map_or(0, |extent| extent.bytes)
        });
        let worth = u128::from(garbage) * u128::from(waited_ms) * BYTES_PER_ROW;
        worth >= u128::from(bytes.iter().sum::<u64>()) * u128::from(life_ms)
    };
    let mut due = registry.all();
    due.retain(is_due);
    due.sort_by_key(|view| std::cmp::Reverse(view.applied().garbage()));
    due
}

/// Builds the request for a region's first GC batch.
pub fn first_batch(view: &RegionView, safe_point: Ts) -> SweepRequest {
    let mut context = Context {
        region_id: view.id().0,
        region_epoch: view.region().region_epoch,
        peer: Some(*view.peer()),
        ..Context::default()
    };
    context.set_api_version(ApiVersion::V2);
    SweepRequest {
        context: Some(Box::new(context)),
        safe_point: safe_point.0,
        before: view.applied().garbage(),
        ..SweepRequest::default()
    }
}

/// Returns what a batch leaves of the estimate with which its pass began.
///
/// After a split, the estimate can be too low. It must not reach 0 before the pass ends, or GC would not return to
/// the region after an interruption.
pub(super) fn remaining_estimate(request: &SweepRequest, done: &SweepResponse) -> u64 {
    let least = request.before.min(1);
    request.before.saturating_sub(done.deleted).max(least)
}

/// Builds the request for the next batch. Returns `None` after the last batch or an error.
pub fn next_batch(request: &SweepRequest, done: &SweepResponse) -> Option<SweepRequest> {
    let has_more = done.region_error.is_none() && done.error.is_empty() && !done.next.is_empty();
    has_more.then(|| SweepRequest {
        from: done.next.clone(),
        before: remaining_estimate(request, done),
        kept: done.kept,
        ..request.clone()
    })
}
