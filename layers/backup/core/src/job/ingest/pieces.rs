//! Dispatches the pieces of a restore or bulk import, in an order that a successor can continue.

use super::presplit;
use super::target::Part;
use crate::error::Result;
use crate::job::claim::Claim;
use crate::task::TaskDispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use xxhash_rust::xxh3::xxh3_64_with_seed;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Phase, RestoreTask, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of places in the key space that are written at once. Neighbouring pieces share a region,
/// so taking them in key order would keep only one Raft group busy.
const LANES: usize = 16;

/// Writes and verifies the parts, which are in key order within each space. With `keeps_ttl`, each key
/// gets the TTL that it had left at its part's timestamp.
pub(in crate::job) async fn write_parts(
    claim: &Claim,
    tasks: &TaskDispatcher,
    parts: &[Part],
    token: u64,
    keeps_ttl: bool,
) -> Result<()> {
    // A merge of change files between two attempts divides the keys differently.
    let plan_hash = hash(parts);
    claim.update(|job| {
        if std::mem::replace(&mut job.plan_hash, plan_hash) != plan_hash {
            job.pieces_done = 0;
            job.rows = 0;
            job.bytes = 0;
        }
    });
    let job = claim.job();
    assert_eq!(
        job.phase(),
        Phase::Ingesting,
        "the ranges are fenced and cleared"
    );
    if job.pieces_done == 0 {
        presplit::run(&claim.client, parts, tasks.worker.limits.balance_wait).await?;
    }
    let pieces = parts.iter().flat_map(Part::beginnings);
    let total_bytes = pieces.fold(0, |sum, (_, piece)| piece.bytes.saturating_add(sum));
    claim.update(|job| job.total_bytes = total_bytes);
    let remaining = interleaved(parts.len()).skip(job.pieces_done as usize);
    let results = stream::iter(remaining).map(|position| async move {
        let part = &parts[position];
        let store = if tasks.is_local() {
            0
        } else {
            leader_store(claim, part.space, &part.range).await?
        };
        let age_ms = Ts(job.ts)
            .physical_ms()
            .saturating_sub(part.ts().physical_ms());
        let task = RestoreTask {
            state: Some(part.state()),
            space: Some(part.space),
            range: Some(part.range.clone().into()),
            token,
            // Every attempt writes at this timestamp, so a repeated part adds no versions.
            ts: job.ts,
            extend_ms: if keeps_ttl { age_ms } else { 0 },
        };
        tasks.run(store, Task::Restore(task)).await
    });
    // The results come in the order of the parts. `pieces_done` therefore counts a prefix, which is
    // what a successor skips.
    let mut results = results.buffered(tasks.prepare().await?);
    while let Some(response) = results.try_next().await? {
        claim.update(|job| {
            job.pieces_done += 1;
            job.rows += response.rows;
            job.bytes += response.bytes;
        });
    }
    Ok(())
}

/// Identifies the parts by their first keys.
fn hash(parts: &[Part]) -> u64 {
    let starts = parts.iter().map(|part| &part.range.start);
    starts.fold(0, |seed, start| xxh3_64_with_seed(start, seed))
}

async fn leader_store(claim: &Claim, space: Space, range: &KeyRange) -> Result<u64> {
    let start = claim.client.space(space).routing_range(range).start;
    let region = claim.client.admin().region_by_key(start).await?;
    Ok(region
        .and_then(|region| region.leader)
        .map_or(0, |leader| leader.store_id))
}

/// Returns the positions `0..count`, taking one from each lane in turn. Saved jobs count along this
/// order, so it must never change.
fn interleaved(count: usize) -> impl Iterator<Item = usize> + Send {
    let length = count.div_ceil(LANES);
    (0..length).flat_map(move |step| (step..count).step_by(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_position_comes_once_in_a_fixed_order() {
        for count in 0..100 {
            let mut positions: Vec<_> = interleaved(count).collect();
            positions.sort_unstable();
            assert_eq!(positions, Vec::from_iter(0..count));
        }
        assert_eq!(
            Vec::from_iter(interleaved(40).skip(12).take(4)),
            [36, 39, 1, 4]
        );
    }
}
