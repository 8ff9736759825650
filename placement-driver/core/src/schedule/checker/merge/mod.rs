//! The merge checker, which merges small adjacent regions. Even an empty region costs memory, ticks
//! and heartbeats.
//!
//! A region is merged if it is below an eighth of the split size and the result stays below half of
//! it. Splits produce larger regions, so neither undoes the other. Both regions must be healthy, of
//! known size, not recently split, and without recent load, so that a briefly idle hot range stays
//! split.
//!
//! Merges never cross the boundaries of placement rules, or of keyspaces that clients can still use.
//! Manual split keys are protected for `schedule.keep_borders`, and fenced regions while their job
//! lasts. Manual merges use the same [`steps`].

use super::replica::{CheckResult, check};
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::{Step, move_peer, stores_of};
use crate::schedule::{RegionView, View};
use std::cmp::Reverse;
use yadkv_proto::codec;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Region;

/// The limit on concurrent merges per store. Each briefly blocks a region's writes.
const MERGES_MAX: usize = 4;
/// The divisors of the split size that bound the source region and the merged region.
const SOURCE_DIVISOR: u64 = 8;
const MERGED_DIVISOR: u64 = 2;
/// The combined peak load must be below a store's fair share divided by this.
const IDLE_DIVISOR: f64 = 4.0;
/// The length of a keyspace prefix: the mode byte and the id.
const PREFIX_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionSize {
    /// The total size of keys and values.
    pub bytes: u64,
    pub keys: u64,
}

impl RegionSize {
    fn is_below(self, part: u64, of: Self) -> bool {
        self.bytes < of.bytes / part && self.keys < of.keys / part
    }

    fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            keys: self.keys.saturating_add(other.keys),
        }
    }

    /// Returns the component-wise minimum.
    pub fn min(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.min(other.bytes),
            keys: self.keys.min(other.keys),
        }
    }
}

#[derive(Clone, Copy)]
pub struct MergeConstraints<'a> {
    /// The size at which stores split regions.
    pub split_size: RegionSize,
    /// Returns whether a region was split too recently to be merged.
    pub is_recently_split: &'a dyn Fn(RegionId) -> bool,
    /// Returns whether a region's start key is protected from merges, because [`is_fixed`] or for another reason.
    pub is_start_protected: &'a dyn Fn(RegionId) -> bool,
}

/// Returns whether a key is a keyspace boundary or the sentinel.
pub fn is_fixed(boundary: &[u8]) -> bool {
    codec::decode(boundary).is_ok_and(|key| {
        let of_keyspace = key.len() == PREFIX_BYTES && matches!(key[0], b'r' | b'x');
        of_keyspace || key.iter().all(|byte| *byte == 0xFF)
    })
}

/// Returns an operator that merges a small region into a neighbour. New peers have no ids yet.
pub fn propose(
    view: &View<'_>,
    id: RegionId,
    constraints: MergeConstraints<'_>,
) -> Option<Operator> {
    let known = view.inputs.map.by_id(id)?;
    let amount = region_size(view, id)
        .filter(|amount| amount.is_below(SOURCE_DIVISOR, constraints.split_size))?;
    let neighbours = view.inputs.map.neighbours(known).filter_map(|other| {
        let behind = if other.end_key == known.start_key {
            known
        } else {
            other
        };
        let resolved = view.inputs.stores.rules.at(&behind.start_key).is_some();
        let remains = resolved || (constraints.is_start_protected)(RegionId(behind.id));
        let other = RegionId(other.id);
        let both = amount.plus(self::region_size(view, other)?);
        let is_idle =
            peak_load(view, id) + peak_load(view, other) < view.load.share() / IDLE_DIVISOR;
        let fits = !remains && is_idle && both.is_below(MERGED_DIVISOR, constraints.split_size);
        fits.then_some((other, both))
    });
    let neighbours: Vec<_> = neighbours.collect();
    if neighbours.is_empty() {
        return None;
    }
    let source = mergeable(view, id, constraints)?;
    let stores = source.stores();
    let shared = |region: &RegionView| {
        let theirs = region.stores();
        stores.iter().filter(|store| theirs.contains(store)).count()
    };
    let targets = neighbours.into_iter().filter_map(|(other, both)| {
        let region = mergeable(view, other, constraints)?;
        Some((shared(&region), Reverse(both.bytes), region))
    });
    let (.., into) = targets.max_by_key(|(shared, bytes, _)| (*shared, *bytes))?;
    let steps = steps(view, &source, &into).ok()?;
    let reason = format!(
        "merge: {} MiB, and below half the split size when merged with region {}",
        amount.bytes >> 20,
        into.region.id
    );
    let mut operator = Operator::new(id, &source.region, steps, reason);
    operator.bytes = amount.bytes;
    Some(operator)
}

fn region_size(view: &View<'_>, id: RegionId) -> Option<RegionSize> {
    let report = view.inputs.reports.region(id)?;
    Some(RegionSize {
        bytes: report.known_bytes?,
        keys: report.keys,
    })
}

fn peak_load(view: &View<'_>, id: RegionId) -> f64 {
    let report = view.inputs.reports.region(id);
    report.map_or(0.0, |report| report.load.peak())
}

/// Returns the region if it is healthy, has no operator, and may be merged now.
fn mergeable(
    view: &View<'_>,
    id: RegionId,
    constraints: MergeConstraints<'_>,
) -> Option<RegionView> {
    if view.in_flight.has_operator(id) || (constraints.is_recently_split)(id) {
        return None;
    }
    let region = view.region(id)?;
    // A merge blocks the source's writes, and a lagging replica would prolong that.
    let healthy = region.unhealthy.is_empty() && check(view, id, None) == CheckResult::Healthy;
    let mut stores = region.stores().into_iter();
    let within_limit = stores.all(|store| view.in_flight.merges(store) < MERGES_MAX);
    (healthy && within_limit).then_some(region)
}

/// Returns the steps that move the source's replicas to the target's stores and then merge. New
/// peers have no ids yet.
pub fn steps(view: &View<'_>, source: &RegionView, into: &RegionView) -> Result<Vec<Step>, String> {
    let id = source.region.id;
    let target = into.region.id;
    let stores = |region: &Region| {
        stores_of(region).ok_or_else(|| {
            let id = region.id;
            format!(
                "region {id} has a learner or a membership change in progress: retry when all \
                 peers are voters"
            )
        })
    };
    let here = stores(&source.region)?;
    let there = stores(&into.region)?;
    if here.len() != there.len() {
        let here = here.len();
        let there = there.len();
        return Err(format!(
            "region {id} has {here} replicas, region {target} has {there}: give them the same \
             number first"
        ));
    }
    // Each store merges its own two replicas, so both regions must be on the same stores first.
    let leaving = here.iter().filter(|store| !there.contains(store));
    let coming = there.iter().filter(|store| !here.contains(store));
    let mut steps = Vec::new();
    for (from, to) in leaving.zip(coming) {
        view.check_target(source, *to)?;
        let gone = source.peer_on(StoreId(from.0))?;
        steps.extend(move_peer(&source.region, gone, *to));
    }
    steps.push(Step::Merge(RegionId(target)));
    Ok(steps)
}

#[cfg(test)]
mod tests;
