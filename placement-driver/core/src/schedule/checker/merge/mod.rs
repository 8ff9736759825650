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
use crate::schedule::operator::step::{Step, move_peer, roles_of, swap};
use crate::schedule::{RegionView, View};
use std::collections::BTreeMap;
use yadkv_proto::codec;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{PeerRole, Region};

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

/// The reason why a small region does not merge. The later ones are closer to a merge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    #[error("schedule.merge_regions is off")]
    Disabled,
    #[error(
        "PD's leader is newer than schedule.merge_pause, or not all stores have reported their split size"
    )]
    TooEarly,
    #[error("a keyspace, a placement rule, a manual split or a job keeps its boundaries")]
    Boundary,
    #[error("its neighbour is too large, or of unknown size")]
    Size,
    #[error("it or its neighbour has had too much load in the last minutes")]
    Load,
    #[error("it or its neighbour was split within schedule.merge_pause")]
    RecentlySplit,
    #[error("it or its neighbour must be repaired first")]
    NeedsRepair,
    #[error("{0}")]
    Replicas(String),
    #[error("it waits for other operators, or for a store's limit")]
    Busy,
}

/// Returns the operator that merges a region into a neighbour, or `None` if the region is not small. New peers have no
/// ids yet.
pub fn propose(
    view: &View<'_>,
    id: RegionId,
    constraints: MergeConstraints<'_>,
) -> Option<Result<Operator, Obstacle>> {
    let source = view.inputs.map.by_id(id)?;
    let size = region_size(view, id)
        .filter(|size| size.is_below(SOURCE_DIVISOR, constraints.split_size))?;
    let mut obstacle = Obstacle::Boundary;
    let mut operators = Vec::new();
    for target in view.inputs.map.neighbours(source) {
        match merge_into(view, source, size, target, constraints) {
            Ok(operator) => operators.push(operator),
            Err(other) => obstacle = obstacle.max(other),
        }
    }
    let best = operators.into_iter().min_by_key(|operator| {
        let target = operator.target().and_then(|id| region_size(view, id));
        (operator.steps.len(), target.map(|size| size.bytes))
    });
    Some(best.ok_or(obstacle))
}

fn merge_into(
    view: &View<'_>,
    source: &Region,
    size: RegionSize,
    target: &Region,
    constraints: MergeConstraints<'_>,
) -> Result<Operator, Obstacle> {
    let id = RegionId(source.id);
    let other = RegionId(target.id);
    let right = if target.end_key == source.start_key {
        source
    } else {
        target
    };
    let is_ruled = view.inputs.stores.rules.at(&right.start_key).is_some();
    if is_ruled || (constraints.is_start_protected)(RegionId(right.id)) {
        return Err(Obstacle::Boundary);
    }
    let both = size.plus(region_size(view, other).ok_or(Obstacle::Size)?);
    if !both.is_below(MERGED_DIVISOR, constraints.split_size) {
        return Err(Obstacle::Size);
    }
    if peak_load(view, id) + peak_load(view, other) >= view.load.share() / IDLE_DIVISOR {
        return Err(Obstacle::Load);
    }
    let steps = steps(
        view,
        &mergeable(view, id, constraints)?,
        &mergeable(view, other, constraints)?,
    );
    let reason = format!(
        "merge: {} MiB, and below half the split size when merged with region {}",
        size.bytes >> 20,
        target.id
    );
    let mut operator = Operator::new(id, source, steps.map_err(Obstacle::Replicas)?, reason);
    operator.bytes = size.bytes;
    if !view.is_within_rates(&operator) {
        return Err(Obstacle::Busy);
    }
    Ok(operator)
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
) -> Result<RegionView, Obstacle> {
    if (constraints.is_recently_split)(id) {
        return Err(Obstacle::RecentlySplit);
    }
    let region = view.region(id).ok_or(Obstacle::Size)?;
    let mut stores = region.stores().into_iter();
    if view.in_flight.has_operator(id)
        || stores.any(|store| view.in_flight.merges(store) >= MERGES_MAX)
    {
        return Err(Obstacle::Busy);
    }
    // A merge blocks the source's writes, and a lagging replica would prolong that.
    if !region.unhealthy.is_empty() || check(view, id, None) != CheckResult::Healthy {
        return Err(Obstacle::NeedsRepair);
    }
    Ok(region)
}

/// Returns the steps that give the source the target's stores and roles, and then merge. New peers have no ids yet.
pub fn steps(view: &View<'_>, source: &RegionView, into: &RegionView) -> Result<Vec<Step>, String> {
    use PeerRole::{Learner, Voter};
    let id = source.region.id;
    let target = into.region.id;
    let roles = |region: &Region| {
        let id = region.id;
        roles_of(region)
            .ok_or_else(|| format!("region {id} has a membership change in progress: retry later"))
    };
    let here = roles(&source.region)?;
    let there = roles(&into.region)?;
    for (role, name) in [(Voter, "voters"), (Learner, "learners")] {
        let [own, other] =
            [&here, &there].map(|roles| roles.values().filter(|one| **one == role).count());
        if own != other {
            return Err(format!(
                "the number of {name} is {own} in region {id} and {other} in region {target}: make it the same first"
            ));
        }
    }
    // Each store merges its own two replicas, so both regions must be on the same stores first.
    let mut leaving = Vec::from_iter(here.keys().filter(|store| !there.contains_key(store)));
    let mut coming = Vec::from_iter(there.keys().filter(|store| !here.contains_key(store)));
    leaving.sort_by_key(|store| here[store]);
    coming.sort_by_key(|store| there[store]);
    let destinations: BTreeMap<&StoreId, &StoreId> = leaving.into_iter().zip(coming).collect();
    let wanted_role = |store: &StoreId| there[destinations.get(store).copied().unwrap_or(store)];
    let changing = |to: PeerRole| here.keys().filter(move |store| wanted_role(store) == to);
    let promoted = changing(Voter).filter(|store| here[store] == Learner);
    let demoted = changing(Learner).filter(|store| here[store] == Voter);
    let mut steps = Vec::new();
    for (add, remove) in promoted.zip(demoted) {
        let add = source.peer_on(*add)?;
        let remove = source.peer_on(*remove)?;
        steps.extend(swap(&source.region, add, remove));
    }
    for (from, to) in &destinations {
        let mut outgoing = source.peer_on(**from)?;
        outgoing.set_role(there[to]);
        if there[to] == Voter {
            view.check_target(source, **to)?;
        } else {
            view.check_receiver(source, **to)?;
        }
        steps.extend(move_peer(&source.region, outgoing, **to));
    }
    steps.push(Step::Merge(RegionId(target)));
    Ok(steps)
}

#[cfg(test)]
mod tests;
