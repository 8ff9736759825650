//! The key ranges that are closed to clients, for operators.

use super::QueryContext;
use std::collections::BTreeSet;
use yadkv_proto::key::{KeyRange, RangeSet};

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
