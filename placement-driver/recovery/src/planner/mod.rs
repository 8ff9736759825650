//! Decides which key ranges a recovery rebuilds, and from which replicas.
//!
//! A region is **kept** if its descriptor is the newest for all its keys, and a quorum of its voters
//! can still run it. All other keys are **rebuilt**: every replica that has some of them is retired, and
//! the best one's data becomes a new region. A stale or merging replica can reach into a kept region,
//! which may lose its quorum by that retirement, so the planner repeats until nothing changes.
//!
//! Rebuilding more than necessary loses nothing. If a quorum survives, its most up-to-date log has every
//! committed entry (Raft paper, section 5.4.1).
//!
//! # Example
//!
//! Stores 4 and 5 are lost. Region B has split off from C, but store 2 has not received that split, so its
//! replica of C still has the keys `g..z`.
//!
//! | region | keys | voters | round 1 | round 2 | result |
//! |---|---|---|---|---|---|
//! | A | `a..g` | 1, 3, 4 | kept | kept | It keeps running. |
//! | B | `g..m` | 2, 4, 5 | rebuilt | | It is rebuilt from store 2, and may lose writes. |
//! | C | `m..z` | 2, 3, 4 | kept | rebuilt | It is rebuilt from store 3, and is complete. |
//!
//! Stores 4 and 5 were a quorum of B, so they can have committed writes that no survivor has. Rebuilding B
//! retires the replica on store 2, which leaves C with one voter. C loses nothing, because each of its
//! quorums has included store 2 or store 3, and store 3 has the more recent log.

mod segments;
#[cfg(test)]
mod tests;

use segments::{Segment, StoreCopy, is_log_salvaged};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_placement_core::cluster::region_map::epoch_of;
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::quorum::has_quorum;
use yadkv_proto::recovery::VERSION_STEP;
use yadkv_proto::recoverypb::{Inventory, NewRegion, Outcome, Plan, Replica, Retirement, Survivor};

pub(crate) struct Planned {
    /// The new regions have no ids yet. Together with the kept ones, they tile the key space.
    pub(crate) plan: Plan,
    pub(crate) kept: Vec<Region>,
    /// The kept regions whose writes survive only in replicas with corrupt files.
    pub(crate) corrupt: Vec<NewRegion>,
}

/// Returns the plan for the live `stores`. `map` has PD's descriptors, if there is a PD.
pub(crate) fn plan(stores: &[Inventory], map: &[Region]) -> Planned {
    let segments = segments::divide(stores, map);
    let planner = Planner::new(stores, &segments);
    let same_region =
        |left: &Segment, right: &Segment| left.newest.is_some() && left.newest == right.newest;
    let mut kept: Vec<&[Segment]> = segments.chunk_by(same_region).collect();
    let mut rebuilt = Vec::new();
    let mut ranges = RangeSet::default();
    // A run only ever moves from `kept` to `rebuilt`, so this ends.
    loop {
        let known = rebuilt.len();
        rebuilt.extend(kept.extract_if(.., |run| !planner.can_keep(run, &ranges)));
        if rebuilt.len() == known {
            break;
        }
        ranges = rebuilt.iter().map(|run| range_of(run)).collect();
    }
    rebuilt.sort_by_key(|run| range_of(run).start);
    let corrupt = kept
        .iter()
        .filter_map(|run| planner.corrupt_only(run))
        .collect();
    let kept: Vec<Region> = kept
        .iter()
        .filter_map(|run| run[0].newest.cloned())
        .collect();
    assert!(
        kept.iter()
            .all(|region| !ranges.overlaps(&KeyRange::of(region))),
        "no key is both kept and rebuilt"
    );
    let plan = Plan {
        regions: rebuilt
            .iter()
            .enumerate()
            .flat_map(|(number, run)| planner.new_regions(run, number))
            .collect(),
        retirements: retirements(stores, &kept, &ranges),
        ..Plan::default()
    };
    Planned {
        plan,
        kept,
        corrupt,
    }
}

/// Gives each new region and its peer an id. `ids` must have two for each.
pub(crate) fn assign_ids(plan: &mut Plan, ids: impl IntoIterator<Item = u64>) {
    let regions = plan
        .regions
        .iter_mut()
        .filter_map(|new| new.region.as_mut());
    let slots = regions
        .flat_map(|Region { id, peers, .. }| peers.iter_mut().map(|peer| &mut peer.id).chain([id]));
    let mut ids = ids.into_iter();
    for slot in slots {
        *slot = ids.next().expect("the caller has two ids for each region");
    }
}

/// The last entry of a Raft log. The greater of two belongs to the more up-to-date log.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LogEnd {
    term: u64,
    index: u64,
}

impl LogEnd {
    fn of(survivor: &Survivor) -> Self {
        Self {
            term: survivor.term,
            index: survivor.index,
        }
    }
}

/// The age of a copy's data. The version comes first, because the copies from before and after a
/// split or merge can belong to different logs, whose ends cannot be compared.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Recency {
    version: u64,
    log_end: LogEnd,
}

/// The replicas that one store retires.
struct Retired {
    ranges: RangeSet,
    /// The store's peers in the regions that keep running, which PD must replace.
    peers: BTreeSet<u64>,
}

struct Planner {
    /// The ids of the live stores, in ascending order.
    live: Vec<u64>,
    /// The end of each region's most up-to-date log.
    log_ends: BTreeMap<u64, LogEnd>,
    /// The regions of which each store has ever had a replica, if it can tell.
    known_regions: BTreeMap<u64, Vec<u64>>,
    version: u64,
}

impl Planner {
    fn new(stores: &[Inventory], segments: &[Segment]) -> Self {
        let mut log_ends = BTreeMap::new();
        for survivor in stores.iter().flat_map(|store| &store.survivors) {
            let end = log_ends.entry(survivor.log_id).or_default();
            *end = LogEnd::of(survivor).max(*end);
        }
        let versions = segments
            .iter()
            .filter_map(|segment| Some(epoch_of(segment.newest?).version));
        Self {
            live: BTreeSet::from_iter(stores.iter().map(|store| store.store_id))
                .into_iter()
                .collect(),
            log_ends,
            known_regions: stores
                .iter()
                .filter_map(|store| Some((store.store_id, store.known_regions.clone()?.ids)))
                .collect(),
            version: versions.max().unwrap_or(0).saturating_add(VERSION_STEP),
        }
    }

    /// Returns the descriptor of a run of segments, if no write can have been committed without the live
    /// stores. A descriptor that has lost keys to another one has successors that no store knows.
    fn current<'a>(&self, run: &[Segment<'a>]) -> Option<&'a Region> {
        let region = run[0]
            .newest
            .filter(|region| KeyRange::of(region) == range_of(run))?;
        let copies = run.iter().flat_map(|segment| &segment.copies);
        // A membership change at the end of a log may have been committed without this store
        // knowing. The lost stores could then have been a quorum of the new voters.
        let later = copies.map(|copy| copy.survivor.descriptor());
        let later = later.filter(|other| {
            other.id == region.id && epoch_of(other).conf_ver > epoch_of(region).conf_ver
        });
        let is_live = |peer: &Peer| self.live.binary_search(&peer.store_id).is_ok();
        later
            .chain([region])
            .all(|one| has_quorum(one, is_live))
            .then_some(region)
    }

    fn can_keep(&self, run: &[Segment], rebuilt: &RangeSet) -> bool {
        let Some(region) = self.current(run) else {
            return false;
        };
        let descriptor_of = |peer: &Peer| {
            let copies = run.iter().flat_map(|segment| &segment.copies);
            // A salvaged log may have forgotten a vote, and a replica that reaches into a rebuilt
            // range is about to be retired. Neither counts towards a quorum.
            let usable = copies.filter(|copy| {
                copy.store_id == peer.store_id
                    && !copy.log_salvaged
                    && !rebuilt.overlaps(&extent(copy.replica))
            });
            // The store may only have an earlier, removed peer of the region, which cannot vote for
            // this one.
            usable
                .map(|copy| copy.replica.descriptor())
                .find(|local| local.peers.iter().any(|own| own.id == peer.id))
        };
        // A peer campaigns in the membership that it has applied.
        let can_lead = |local: &Region| has_quorum(local, |peer| descriptor_of(peer).is_some());
        can_lead(region) && region.peers.iter().filter_map(descriptor_of).any(can_lead)
    }

    /// Describes a kept region if its quorum cannot produce an intact replica. Rebuilding it would not help, and would
    /// delete replicas whose corrupt files have other keys.
    fn corrupt_only(&self, run: &[Segment]) -> Option<NewRegion> {
        let region = run[0].newest?;
        let is_member = |copy: &&StoreCopy| {
            !copy.log_salvaged
                && region
                    .peers
                    .iter()
                    .any(|peer| peer.store_id == copy.store_id)
        };
        let depends_on_corrupt = |segment: &Segment| {
            let members = || segment.copies.iter().filter(is_member);
            let best = members().max_by_key(|copy| self.recency(copy))?;
            // A corrupt replica still serves its log, but cannot send a snapshot.
            let can_catch_up = |copy: &StoreCopy| {
                self.recency(copy) == self.recency(best)
                    || (copy.survivor.log_id == best.survivor.log_id
                        && copy.survivor.index >= best.survivor.truncated)
            };
            let is_safe = members().any(|copy| !copy.survivor.corrupt && can_catch_up(copy));
            (!is_safe).then_some(best.store_id)
        };
        let store_id = run.iter().find_map(depends_on_corrupt)?;
        Some(NewRegion {
            region: Some(Region {
                peers: vec![Peer {
                    store_id,
                    ..Peer::default()
                }],
                ..region.clone()
            }),
            outcome: Outcome::MayLoseWrites.into(),
            corrupt: true,
            ..NewRegion::default()
        })
    }

    /// Orders the copies of one segment by how recent their data is.
    ///
    /// A split or merge in an uncommitted tail raises the version, but counts only in a region's most
    /// up-to-date log. Another tail may be a deposed leader's.
    fn recency(&self, copy: &StoreCopy) -> Recency {
        let survivor = copy.survivor;
        let log_end = LogEnd::of(survivor);
        if self.log_ends.get(&survivor.log_id) != Some(&log_end) {
            // This tail may never have been committed, so only the committed descriptor counts.
            let version = epoch_of(copy.replica.descriptor()).version;
            return Recency { version, log_end };
        }
        let region = survivor.descriptor();
        let version = epoch_of(region).version;
        if survivor.log_id == region.id {
            Recency { version, log_end }
        } else {
            // The child of an uncommitted split has no entries of its own.
            Recency {
                version,
                log_end: LogEnd::default(),
            }
        }
    }

    fn choose<'a>(&self, segment: &Segment<'a>) -> Option<StoreCopy<'a>> {
        let rank = |copy: &&StoreCopy| {
            (
                // An older copy lacks only the latest writes, whereas a corrupt file can have any.
                !copy.survivor.corrupt,
                // Its elections make it look recent, although it lacks all writes since its snapshot.
                !copy.is_diverged,
                self.recency(copy),
                !copy.log_salvaged,
                // The report's id includes the store, so a tie must end as it did in the dry run.
                copy.store_id,
            )
        };
        segment.copies.iter().max_by_key(rank).copied()
    }

    /// Returns whether every quorum that has committed a write to a segment includes an intact copy.
    fn has_all_writes(&self, region: &Region, segment: &Segment) -> bool {
        let intact = || {
            let copies = segment.copies.iter();
            copies.filter(|copy| !copy.log_salvaged && !copy.survivor.corrupt)
        };
        // Without the split or merge that has made the region, a copy is older than any quorum can be.
        let version = epoch_of(region).version;
        if intact().all(|copy| epoch_of(copy.survivor.descriptor()).version < version) {
            return false;
        }
        // A voter that has missed the split has acknowledged none of the region's entries.
        let has_never_existed = |peer: &Peer| {
            let known = self.known_regions.get(&peer.store_id);
            known.is_some_and(|ids| ids.binary_search(&region.id).is_err())
        };
        // Two majorities share a voter, so one of these has acknowledged each committed write.
        has_quorum(region, |peer| {
            has_never_existed(peer) || intact().any(|copy| copy.store_id == peer.store_id)
        })
    }

    /// Returns the regions that replace a run. `number` spreads the empty ones over the stores.
    fn new_regions(&self, run: &[Segment], number: usize) -> Vec<NewRegion> {
        let current = self.current(run);
        let is_complete =
            |segment: &Segment| current.is_some_and(|region| self.has_all_writes(region, segment));
        let source = |segment: &Segment| {
            self.choose(segment)
                .map(|copy| (copy.store_id, copy.survivor.descriptor().id))
        };
        let new_region = |part: &[Segment]| {
            let chosen = self.choose(&part[0]);
            let applied = part
                .iter()
                .filter_map(|segment| self.choose(segment)?.replica.applied);
            let outcome = match chosen {
                None => Outcome::Empty,
                Some(_) if part.iter().all(is_complete) => Outcome::Complete,
                Some(_) => Outcome::MayLoseWrites,
            };
            let range = match chosen {
                Some(copy) if planted::is(Planted::SurvivorNotClipped) => copy.survivor.range(),
                // A stale survivor can have further keys, which belong to other regions by now.
                _ => range_of(part),
            };
            let corrupt = chosen.is_some_and(|copy| copy.survivor.corrupt);
            let copies = || part.iter().flat_map(|segment| &segment.copies);
            let newer = copies().find(|copy| {
                copy.survivor.corrupt
                    && chosen.is_some_and(|chosen| self.recency(copy) > self.recency(&chosen))
            });
            let is_diverged = chosen.is_some_and(|copy| copy.is_diverged);
            let other_branch = copies().find(|copy| copy.is_diverged && !is_diverged);
            // The operator learns from this which writes may be lost, so the oldest part decides.
            let applied_ms = applied.map(|applied| applied.clock_ms).min().unwrap_or(0);
            let any_store = self.live.get(number % self.live.len().max(1)).copied();
            let store_id = chosen.map(|copy| copy.store_id).or(any_store).unwrap_or(0);
            NewRegion {
                region: Some(Region {
                    start_key: range.start,
                    end_key: range.end,
                    region_epoch: Some(RegionEpoch {
                        conf_ver: 1,
                        version: self.version,
                    }),
                    peers: vec![Peer {
                        store_id,
                        ..Peer::default()
                    }],
                    ..Region::default()
                }),
                outcome: outcome.into(),
                // A corrupt file may have writes of any age, and a branch says nothing about the real log.
                applied_ms: if corrupt || is_diverged {
                    0
                } else {
                    applied_ms
                },
                corrupt,
                is_distrusted: chosen.is_some_and(|copy| copy.log_salvaged),
                diverged_store: other_branch.map_or(0, |copy| copy.store_id),
                newer_corrupt_store: newer.map_or(0, |copy| copy.store_id),
            }
        };
        // A recovery moves no data between stores, so each source becomes a region of its own.
        run.chunk_by(|left, right| source(left) == source(right))
            .map(new_region)
            .collect()
    }
}

fn retirements(stores: &[Inventory], kept: &[Region], rebuilt: &RangeSet) -> Vec<Retirement> {
    let ranges_of = |store: &Inventory| {
        // All replicas of a store share its log, so any of them may have forgotten a vote.
        if is_log_salvaged(store) {
            RangeSet::from_iter([KeyRange::default()])
        } else {
            store
                .replicas
                .iter()
                .map(extent)
                .filter(|range| rebuilt.overlaps(range))
                .collect()
        }
    };
    let mut retired = BTreeMap::new();
    for store in stores {
        let ranges = ranges_of(store);
        let peers = BTreeSet::new();
        retired.insert(store.store_id, Retired { ranges, peers });
    }
    retired.retain(|_, one| !one.ranges.ranges().is_empty());
    // A kept region may yet commit the splits and membership changes in its log.
    let survivors = stores.iter().flat_map(|store| &store.survivors);
    let upcoming = survivors
        .filter(|one| !rebuilt.overlaps(&one.range()))
        .map(|one| one.descriptor());
    for region in kept.iter().chain(upcoming) {
        for peer in &region.peers {
            if let Some(Retired { ranges, peers }) = retired.get_mut(&peer.store_id)
                && ranges.overlaps(&KeyRange::of(region))
            {
                peers.insert(peer.id);
            }
        }
    }
    let retirement = |(store_id, Retired { ranges, peers })| Retirement {
        store_id,
        ranges: ranges.ranges().iter().cloned().map(Into::into).collect(),
        peers: peers.into_iter().collect(),
    };
    retired.into_iter().map(retirement).collect()
}

fn extent(replica: &Replica) -> KeyRange {
    replica
        .extent
        .clone()
        .map_or_else(|| replica.range(), Into::into)
}

/// Returns the keys of adjacent segments, of which there is at least one.
fn range_of(run: &[Segment]) -> KeyRange {
    KeyRange::new(
        run[0].range.start.clone(),
        run[run.len() - 1].range.end.clone(),
    )
}
