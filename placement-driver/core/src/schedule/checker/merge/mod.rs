//! The merge checker, which merges small adjacent regions. Even an empty region costs memory, ticks
//! and heartbeats.
//!
//! A region is merged if it is below an eighth of the split size and the result stays below half of
//! it. Splits produce larger regions, so neither undoes the other. Both regions must be healthy, of
//! known size, not recently split, and without recent load, so that a briefly idle hot range stays
//! split.
//!
//! Merges never cross keyspace boundaries, which clients rely on, or placement rule boundaries.
//! Manual split keys are protected for `schedule.keep_borders`. Manual merges use the same
//! [`steps`].

use super::replica::{Finding, check};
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
const SMALL: u64 = 8;
const TOGETHER: u64 = 2;
/// The combined peak load must be below a store's fair share divided by this.
const IDLE: f64 = 4.0;
/// The length of a keyspace prefix: the mode byte and the id.
const PREFIX_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    /// The total size of keys and values.
    pub bytes: u64,
    pub keys: u64,
}

impl Amount {
    fn is_below(self, part: u64, of: Self) -> bool {
        self.bytes < of.bytes / part && self.keys < of.keys / part
    }

    fn and(self, other: Self) -> Self {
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
pub struct Apart<'a> {
    /// The size at which stores split regions.
    pub limits: Amount,
    /// Returns whether a region was split too recently to be merged.
    pub stays: &'a dyn Fn(RegionId) -> bool,
    /// Returns whether a region's start key is protected from merges.
    pub begins: &'a dyn Fn(RegionId) -> bool,
}

/// Returns whether a key is a keyspace boundary or the sentinel.
fn is_fixed(border: &[u8]) -> bool {
    codec::decode(border).is_ok_and(|key| {
        let of_keyspace = key.len() == PREFIX_BYTES && matches!(key[0], b'r' | b'x');
        of_keyspace || key.iter().all(|byte| *byte == 0xFF)
    })
}

/// Returns an operator that merges a small region into a neighbour. New peers have no ids yet.
pub fn wish(view: &View<'_>, id: RegionId, apart: Apart<'_>) -> Option<Operator> {
    let known = view.known.map.by_id(id)?;
    let amount = amount(view, id).filter(|amount| amount.is_below(SMALL, apart.limits))?;
    let neighbours = view.known.map.neighbours(known).filter_map(|other| {
        let behind = match other.end_key == known.start_key {
            true => known,
            false => other,
        };
        let ruled = view.known.stores.rules.at(&behind.start_key).is_some();
        let stays = ruled || is_fixed(&behind.start_key) || (apart.begins)(RegionId(behind.id));
        let other = RegionId(other.id);
        let both = amount.and(self::amount(view, other)?);
        let is_idle = most(view, id) + most(view, other) < view.load.share() / IDLE;
        let fits = !stays && is_idle && both.is_below(TOGETHER, apart.limits);
        fits.then_some((other, both))
    });
    let neighbours: Vec<_> = neighbours.collect();
    if neighbours.is_empty() {
        return None;
    }
    let source = free(view, id, apart)?;
    let stores = source.stores();
    let shared = |region: &RegionView| {
        let theirs = region.stores();
        stores.iter().filter(|store| theirs.contains(store)).count()
    };
    let targets = neighbours.into_iter().filter_map(|(other, both)| {
        let region = free(view, other, apart)?;
        Some((shared(&region), Reverse(both.bytes), region))
    });
    let (.., into) = targets.max_by_key(|(shared, bytes, _)| (*shared, *bytes))?;
    let steps = steps(view, &source, &into).ok()?;
    let reason = format!(
        "merge: {} MiB, and below half the split size when merged with region {}",
        amount.bytes >> 20,
        into.region.id
    );
    let mut wish = Operator::new(id, &source.region, steps, reason);
    wish.bytes = amount.bytes;
    Some(wish)
}

fn amount(view: &View<'_>, id: RegionId) -> Option<Amount> {
    let lead = view.known.reports.lead(id)?;
    Some(Amount {
        bytes: lead.known_bytes?,
        keys: lead.keys,
    })
}

fn most(view: &View<'_>, id: RegionId) -> f64 {
    let lead = view.known.reports.lead(id);
    lead.map_or(0.0, |lead| lead.load.most())
}

/// Returns the region if it is healthy, has no operator, and may be merged now.
fn free(view: &View<'_>, id: RegionId, apart: Apart<'_>) -> Option<RegionView> {
    if view.traffic.is_busy(id) || (apart.stays)(id) {
        return None;
    }
    let region = view.region(id)?;
    let is_well = region.unfit.is_empty() && check(view, id, None) == Finding::Fine;
    let mut stores = region.stores().into_iter();
    let has_time = stores.all(|store| view.traffic.merges(store) < MERGES_MAX);
    (is_well && has_time).then_some(region)
}

/// Returns the steps that move the source's replicas to the target's stores and then merge. New
/// peers have no ids yet.
pub fn steps(view: &View<'_>, source: &RegionView, into: &RegionView) -> Result<Vec<Step>, String> {
    let (id, target) = (source.region.id, into.region.id);
    let stores = |region: &Region| {
        stores_of(region).ok_or_else(|| {
            let id = region.id;
            format!(
                "region {id} has a learner or a membership change in progress: retry when all \
                 peers are voters"
            )
        })
    };
    let (here, there) = (stores(&source.region)?, stores(&into.region)?);
    if here.len() != there.len() {
        let (here, there) = (here.len(), there.len());
        return Err(format!(
            "region {id} has {here} replicas, region {target} has {there}: give them the same \
             number first"
        ));
    }
    let leaving = here.iter().filter(|store| !there.contains(store));
    let coming = there.iter().filter(|store| !here.contains(store));
    let mut steps = Vec::new();
    for (from, to) in leaving.zip(coming) {
        view.may_take(source, *to)?;
        let gone = source.peer_on(StoreId(from.0))?;
        steps.extend(move_peer(&source.region, gone, *to));
    }
    steps.push(Step::Merge(RegionId(target)));
    Ok(steps)
}

#[cfg(test)]
mod tests;
