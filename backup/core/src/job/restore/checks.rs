//! The checks that run before a restore changes anything.

use super::plan::Plan;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::load::{self, Target};
use crate::repository::pieces::identity_required;
use crate::repository::state::slice_range;
use crate::task::Dispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use yadkv_client::Client;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Piece, RestoreSpec, Slice};
use yadkv_proto::job::physical_ms;
use yadkv_proto::metapb::StoreState;

pub(super) async fn run(
    claim: &Claim,
    tasks: &Dispatcher,
    spec: &RestoreSpec,
    plan: &Plan,
) -> Result<()> {
    let (repository, pieces) = (&tasks.worker.repository, plan.pieces());
    if repository.decrypt.is_none() && pieces.iter().any(|piece| piece.encrypted) {
        return Err(identity_required());
    }
    check_missing(claim, spec, plan)?;
    let errors = repository.check_sizes(&pieces).await?;
    errors.into_iter().next().map_or(Ok(()), Err)?;
    // Applications store timestamps, and expiries refer to the old cluster's clock.
    let now = claim.client.timestamp().await?;
    if now.version() < plan.ts {
        let seconds = (physical_ms(plan.ts) - now.physical_ms).div_ceil(1000);
        return Err(Error::Refused(format!(
            "the cluster's clock is {seconds} s behind the backup's timestamp: correct it, or wait"
        )));
    }
    let targets: Vec<Target> = plan.targets().map(|(target, _)| target).collect();
    load::precheck(claim, &targets, spec.replace, |id| plan.least_bytes(id)).await?;
    if !spec.replace {
        check_disk_space(&claim.client, &pieces).await?;
    }
    // Existing data is deleted only for a backup that is known to be readable. Otherwise one file shows
    // whether the identity is right.
    let count = if spec.replace { pieces.len() } else { 1 };
    let files: Vec<Piece> = pieces
        .iter()
        .filter(|piece| piece.file.is_some())
        .take(count)
        .copied()
        .cloned()
        .collect();
    let reads = stream::iter(files).map(|piece| tasks.run(0, Task::Verify(piece)));
    reads
        .buffer_unordered(tasks.prepare().await?)
        .map_ok(drop)
        .try_collect()
        .await
}

/// Reports the ranges that a store's dump lacks, and refuses to replace existing keys with nothing.
fn check_missing(claim: &Claim, spec: &RestoreSpec, plan: &Plan) -> Result<()> {
    let mut missing = plan.targets().flat_map(|(target, state)| {
        let is_missing = |slice: &&Slice| slice.piece.as_ref().is_some_and(|piece| piece.missing);
        state
            .bases
            .iter()
            .filter(is_missing)
            .filter_map(move |slice| {
                let range = slice_range(slice).intersect(&target.range);
                (!range.is_empty())
                    .then(|| format!("{} from \"{}\"", target.name, range.start.escape_ascii()))
            })
    });
    let Some(first) = missing.next() else {
        return Ok(());
    };
    let lacks = format!(
        "the backup is a dump that lacks key ranges: {}, the first in {first}",
        1 + missing.count()
    );
    if spec.replace {
        return Err(Error::Refused(format!(
            "{lacks}. With --replace, select only what it has with --keyspace and --range"
        )));
    }
    claim.note(lacks);
    Ok(())
}

/// Refuses a restore that cannot fit even if the stores compress as well as the backup does.
async fn check_disk_space(client: &Client, pieces: &[&Piece]) -> Result<()> {
    let admin = client.admin();
    let replicas = admin
        .region_by_key("")
        .await?
        .and_then(|found| found.region);
    let replicas = replicas.map_or(1, |region| region.peers.len() as u64);
    // Changes may only overwrite each other.
    let bases = pieces.iter().filter(|piece| piece.first_ts == 0);
    let files = bases.filter_map(|piece| piece.file);
    let needed = files.fold(0, |sum, file| {
        file.size.saturating_mul(replicas).saturating_add(sum)
    });
    let mut available = 0;
    for store in admin.stores(false).await? {
        match admin.store(store.id).await? {
            _ if store.state() != StoreState::Up => {}
            Some((_, Some(stats))) if stats.capacity > 0 => available += stats.available,
            // PD has no report from this store yet.
            _ => return Ok(()),
        }
    }
    match needed <= available {
        true => Ok(()),
        false => Err(Error::Refused(format!(
            "the restore needs at least {} MiB on the stores, which have {} MiB free: add disks or stores",
            needed >> 20,
            available >> 20
        ))),
    }
}
