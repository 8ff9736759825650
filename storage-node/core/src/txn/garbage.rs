//! What a store does so that old states go by themselves: it says how far transactions are resolved in the regions that it leads,
//! and sweeps those with garbage.
//!
//! *Life of a timestamp*: the placement driver names one of some time ago → each region's leader looks for locks of transactions
//! that began by then ([`resolved`]) → those whose clients are gone are settled, like any that somebody meets → once no region has
//! one, nobody will ask what became of a transaction that was over by then: it is the safe point → regions are swept
//! ([`super::judge::sweep`]).
//!
//! *Why everywhere first*: a lock is ended as its primary says, which may be in another region. What was committed there must be
//! known until the last lock of it is gone.
//!
//! *Why a region stays resolved*: whatever is committed later is committed after the timestamp. In two phases because its client asks
//! for the time of its commit after it has locked its keys; otherwise because the region's mark was raised ([`super::horizon`]).
//!
//! *Regions that rest*: nobody can tell whether their leaders still lead. So some of them are woken before each look ([`unseen`]), each
//! [`LOOKS`] times while old states live.
//!
//! *Limits*: [`LOCKS_MAX`] locks of a region are handed over at once; a region with more than [`LOOKS_MAX`] old locks counts as not
//! resolved.
//!
//! *Next stop*: `placement-driver/core/src/gc.rs`.

use super::history::damaged;
use super::met::Unsettled;
use super::record;
use crate::layout::{DEFAULT, LOCK, WRITE};
use crate::read::LeaseRead;
use crate::view::{Directory, RegionView};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::{Direction, Engine, Error};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{ResolvedRange, SweepRequest, SweepResponse};

const LOCKS_MAX: usize = 64;
const LOOKS_MAX: usize = 100_000;
/// A region of 96 MiB is read for a thousand rows. More: much reading for little; less: scans look over what is over.
const BYTES_PER_ROW: u128 = 100 << 10;
const LOGICAL_BITS: u32 = 18;

/// Looks at a region that rests while old states live once.
const LOOKS: u32 = 3;
/// Regions that are woken for a look, at least.
const WOKEN_MIN: usize = 16;

/// Regions led here that rest and are to have a lease for the next look, which follows this one after `again`: a share of them,
/// so that not all wake together.
pub fn unseen(
    directory: &Directory,
    now: Moment,
    (life, again): (Duration, Duration),
) -> Vec<RegionId> {
    let patience = life / LOOKS;
    let mut views = directory.all();
    let share = again.as_secs_f64() / patience.as_secs_f64().max(0.001);
    let most = WOKEN_MIN + (views.len() as f64 * share * 2.0) as usize;
    views.retain(|view| view.is_unseen(now, patience));
    views.into_iter().take(most).map(|view| view.id()).collect()
}

/// How far a region's transactions have ended.
#[derive(Debug, PartialEq)]
pub struct Resolved {
    /// The region, and up to when.
    pub range: ResolvedRange,
    /// Some of those that have not, one lock each.
    pub left: Vec<Unsettled>,
}

/// Looks how far a region's transactions have ended, up to `target`; `None` if that cannot be told here and now. `now` is read before
/// the engine, so that nobody looks in vain, and after it.
pub fn resolved(
    view: &Arc<RegionView>,
    engine: &dyn Engine,
    target: u64,
    now: impl Fn() -> Moment,
) -> Result<Option<Resolved>, Error> {
    let Some(lease) = LeaseRead::begin(view.clone()) else {
        return Ok(None);
    };
    if !lease.confirm(now()) {
        return Ok(None);
    }
    // Before the engine is looked at: whatever is committed from here on is later.
    if !view.horizon().is_clear(target) {
        return Ok(None);
    }
    let (mut ts, mut left, mut seen, mut looks) = (target, Vec::new(), BTreeSet::new(), 0);
    let mut failure = None;
    let range = view.range();
    let visit = &mut |key: &[u8], stored: &[u8]| {
        looks += 1;
        let lock = record::lock(Bytes::copy_from_slice(stored));
        match lock {
            Ok(lock) if lock.start_ts <= target => {
                ts = ts.min(lock.start_ts.saturating_sub(1));
                if left.len() < LOCKS_MAX && seen.insert(lock.start_ts) {
                    match Unsettled::new(key, &lock) {
                        Ok(lock) => left.push(lock),
                        Err(error) => failure = Some(error),
                    }
                }
            }
            Ok(_) => {}
            Err(error) => failure = Some(damaged(key, &error)),
        }
        match failure.is_some() || looks >= LOOKS_MAX {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    };
    let snapshot = engine.snapshot();
    snapshot.scan(LOCK, &range.start, &range.end, Direction::Forward, visit)?;
    if let Some(error) = failure {
        return Err(error);
    }
    let now = now();
    if !lease.confirm(now) {
        return Ok(None);
    }
    view.note_resolved(now);
    let ts = match looks >= LOOKS_MAX {
        true => 0,
        false => ts,
    };
    let (start, end) = (range.start.clone(), range.end.clone());
    let range = ResolvedRange { start, end, ts };
    Ok(Some(Resolved { range, left }))
}

/// Joins neighbours that are resolved equally far.
pub fn joined(mut ranges: Vec<ResolvedRange>) -> Vec<ResolvedRange> {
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

/// Rows to be deleted in the regions that this store leads, now or later.
pub fn total(directory: &Directory) -> u64 {
    let led = directory.all().into_iter();
    led.filter(|view| view.delegate().is_some())
        .map(|view| view.garbage())
        .sum()
}

/// The regions led here that are worth a sweep, most garbage first: one row that has waited as long as old states live is worth
/// reading [`BYTES_PER_ROW`].
pub fn due(
    directory: &Directory,
    engine: &dyn Engine,
    (safe_point, life_ms): (u64, u64),
) -> Vec<Arc<RegionView>> {
    let is_due = |view: &Arc<RegionView>| {
        let (garbage, before) = (view.garbage(), view.safe_point());
        if garbage == 0 || before >= safe_point || view.delegate().is_none() {
            return false;
        }
        let waited_ms = (safe_point >> LOGICAL_BITS) - (before >> LOGICAL_BITS);
        let range = view.range();
        let bytes = [WRITE, DEFAULT].map(|family| {
            let extent = engine.extent(family, &range.start, &range.end);
            extent.map_or(0, |extent| extent.bytes)
        });
        let worth = u128::from(garbage) * u128::from(waited_ms) * BYTES_PER_ROW;
        worth >= u128::from(bytes.iter().sum::<u64>()) * u128::from(life_ms)
    };
    let mut due = directory.all();
    due.retain(is_due);
    due.sort_by_key(|view| std::cmp::Reverse(view.garbage()));
    due
}

/// The first stretch of a region.
pub fn first(view: &RegionView, safe_point: u64) -> SweepRequest {
    let mut context = Context {
        region_id: view.id().0,
        region_epoch: view.region().region_epoch,
        peer: Some(*view.peer()),
        ..Context::default()
    };
    context.set_api_version(ApiVersion::V2);
    SweepRequest {
        context: Some(Box::new(context)),
        safe_point,
        before: view.garbage(),
        ..SweepRequest::default()
    }
}

/// The stretch behind one that was swept; none behind the last, or if the region has others to care for it now.
pub fn next(request: &SweepRequest, done: &SweepResponse) -> Option<SweepRequest> {
    let goes_on = done.region_error.is_none() && done.error.is_empty() && !done.next.is_empty();
    goes_on.then(|| SweepRequest {
        from: done.next.clone(),
        before: request.before.saturating_sub(done.deleted),
        kept: done.kept,
        ..request.clone()
    })
}
