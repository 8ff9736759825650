//! The key ranges that are closed to clients, for operators and for backups.

use super::QueryContext;
use std::collections::BTreeSet;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, LoadSpec, RestoreSpec, Space};
use yadkv_proto::codec;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::yadkvpb::FencedRange;

/// The number of ranges without a job that are listed. Once they are lifted, the next ones appear.
const ORPHANS_MAX: usize = 256;

/// The fences of one job, or all those that belong to none.
#[derive(Clone, Debug)]
pub struct FenceOverview {
    pub job: Option<u64>,
    /// The tenant whose job it is, or else empty.
    pub principal: String,
    pub ranges: Vec<KeyRange>,
    /// The keyspaces in which the ranges start.
    pub keyspaces: BTreeSet<String>,
}

pub(super) fn all(ctx: &QueryContext<'_>) -> Vec<FenceOverview> {
    let mut fences = Vec::new();
    for job in ctx
        .cluster
        .jobs()
        .all()
        .filter(|job| !job.fenced.is_empty())
    {
        let ranges = Vec::from_iter(job.fenced.iter().cloned().map(KeyRange::from));
        fences.push(FenceOverview {
            job: Some(job.id),
            principal: job.principal.clone(),
            keyspaces: keyspaces(ctx, &ranges),
            ranges,
        });
    }
    let registered = RangeSet::from_iter(fences.iter().flat_map(|fence| fence.ranges.clone()));
    let ranges = orphans(ctx, &registered);
    if !ranges.is_empty() {
        fences.push(FenceOverview {
            job: None,
            principal: String::new(),
            keyspaces: keyspaces(ctx, &ranges),
            ranges,
        });
    }
    fences
}

/// The key spaces that have a fence, and that a backup therefore cannot read.
#[derive(Default)]
pub(super) struct FencedKeySpaces {
    pub(super) keyspaces: BTreeSet<u32>,
    /// The fenced parts of those keyspaces.
    pub(super) ranges: Vec<FencedRange>,
    pub(super) v1: bool,
}

pub(super) fn key_spaces(ctx: &QueryContext<'_>) -> FencedKeySpaces {
    let mut fenced = FencedKeySpaces::default();
    for fence in all(ctx) {
        // The ranges of API V1 and of the keyspaces overlap, so the job's definition tells them apart. A tenant
        // could put another's keyspace there, so only its ranges count, which PD has checked.
        let job = fence.job.and_then(|id| ctx.cluster.jobs().get(id));
        let kind = job
            .filter(|job| job.principal.is_empty())
            .and_then(Job::kind);
        let is_among_keyspaces = |range: &KeyRange| {
            codec::keyspaces(b'r').covers(range) || codec::keyspaces(b'x').covers(range)
        };
        let has_other_ranges = !fence.ranges.iter().all(is_among_keyspaces);
        fenced.v1 |= match kind {
            Some(Kind::Import(load) | Kind::Migrate(load)) => load_keyspace(load).is_none(),
            Some(Kind::Restore(restore)) => match &restore.selection {
                Some(selection) if !selection.is_all() => selection.v1,
                _ => has_other_ranges,
            },
            _ => has_other_ranges,
        };
        let ranges = fence.ranges.into_iter();
        let ranges =
            RangeSet::from_iter(ranges.filter(|one| kind.is_some() || is_among_keyspaces(one)));
        for keyspace in ctx.cluster.keyspaces().filter(|one| !one.deleted) {
            let is_target = match kind {
                Some(Kind::Import(load) | Kind::Migrate(load)) => {
                    load_keyspace(load) == Some(keyspace.id)
                }
                Some(Kind::Restore(restore)) => restores_into(restore, &keyspace.name),
                _ => true,
            };
            if !is_target {
                continue;
            }
            for txn in [false, true] {
                let space = Space {
                    keyspace: Some(keyspace.id),
                    txn,
                };
                for range in ranges.overlapping(&space.routing_range()) {
                    fenced.keyspaces.insert(keyspace.id);
                    let keys = space.user_range(range).unwrap_or_default();
                    fenced.ranges.push(FencedRange {
                        space: Some(space),
                        range: Some(keys.into()),
                    });
                }
            }
        }
    }
    fenced
}

fn load_keyspace(load: &LoadSpec) -> Option<u32> {
    load.space?.keyspace
}

fn restores_into(restore: &RestoreSpec, name: &String) -> bool {
    if !restore.into.is_empty() {
        return restore.into == *name;
    }
    let selection = restore.selection.as_ref();
    selection.is_none_or(|selection| selection.is_all() || selection.keyspaces.contains(name))
}

/// Returns the fenced regions outside the ranges of all jobs. A tenant may have given up its job's ranges
/// without lifting the fence, and a PD that is rebuilt from the stores has no jobs.
fn orphans(ctx: &QueryContext<'_>, registered: &RangeSet) -> Vec<KeyRange> {
    let fenced = ctx.reports.fenced_regions(ctx.now);
    let regions = fenced.filter_map(|id| ctx.cluster.regions().by_id(id));
    let mut ranges = Vec::from_iter(regions.map(|region| KeyRange::of(region)));
    ranges.retain(|range| !registered.overlaps(range));
    ranges.sort_by(|left, right| left.start.cmp(&right.start));
    ranges.dedup_by(|next, last| {
        let is_adjacent = last.end == next.start;
        if is_adjacent {
            last.end = next.end.clone();
        }
        is_adjacent
    });
    ranges.truncate(ORPHANS_MAX);
    ranges
}

fn keyspaces(ctx: &QueryContext<'_>, ranges: &[KeyRange]) -> BTreeSet<String> {
    let name = |range: &KeyRange| {
        let [b'r' | b'x', 0, high, low, ..] = range.start[..] else {
            return None;
        };
        let id = u16::from_be_bytes([high, low]);
        Some(ctx.cluster.keyspace_by_id(id.into())?.name.clone())
    };
    ranges.iter().filter_map(name).collect()
}
