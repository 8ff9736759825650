//! The checks that run before a restore changes anything.

use super::plan::Plan;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::ingest::{self, RowLimit, Target};
use crate::repository::coverage::range_of;
use crate::repository::pieces::identity_required;
use crate::repository::state::{StateReader, pieces, slice_range};
use crate::task::TaskDispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_client::Client;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Piece, RestoreSpec};
use yadkv_proto::metapb::StoreState;
use yadkv_proto::ts::Ts;

/// The most by which the encoding of a key lets a row exceed its own bytes in a Raft entry.
const KEY_GROWTH_MAX: u64 = 2 << 10;

/// The size of the largest row in each file that was read, by object id.
type Measured = BTreeMap<u64, u64>;

pub(super) async fn run(
    claim: &Claim,
    tasks: &TaskDispatcher,
    spec: &RestoreSpec,
    plan: &Plan,
) -> Result<()> {
    let pieces = plan.pieces();
    if tasks.repository.decrypt.is_none() && pieces.iter().any(|piece| piece.encrypted) {
        return Err(identity_required());
    }
    check_missing(claim, spec, plan)?;
    let new = plan.keyspaces.iter().find(|keyspace| keyspace.id.is_none());
    if let Some(keyspace) = new.filter(|_| !claim.job().principal.is_empty()) {
        return Err(Error::Refused(format!(
            "access refused: this principal has no grant in any keyspace named {}, and only an admin can create one",
            keyspace.name
        )));
    }
    // Applications store timestamps, and expiries refer to the old cluster's clock.
    let now = claim.client.timestamp().await?;
    let newest_ts = Ts(plan.states().map(|state| state.ts).max().unwrap_or(0));
    if Ts(now.version()) < newest_ts {
        let seconds = (newest_ts.physical_ms() - now.physical_ms).div_ceil(1000);
        return Err(Error::Refused(format!(
            "the cluster's clock is {seconds} s behind the backup's timestamp: correct it, or wait"
        )));
    }
    let targets: Vec<Target> = plan.targets().map(|(target, _)| target).collect();
    ingest::precheck(claim, &targets, spec.replace, |id| plan.least_bytes(id)).await?;
    check_disk_space(&claim.client, &pieces, spec.replace).await?;
    let limit = RowLimit::of(&claim.client).await?;
    let concurrency = tasks.prepare().await?;
    check_access(tasks, &pieces).await?;
    // Existing data is deleted only for a backup that is known to be readable. 0.3 has not recorded the sizes
    // of its rows, which matter only if this cluster has lowered its limit.
    let must_read = |piece: &&Piece| {
        let has_unknown_rows = piece.row_bytes_max == 0 && limit.is_below_default();
        piece.file.is_some() && (spec.replace || has_unknown_rows)
    };
    let files = Vec::from_iter(pieces.iter().copied().filter(must_read).cloned());
    let reads = stream::iter(files).map(|piece| read(tasks, 0, piece));
    let mut reads = reads.buffer_unordered(concurrency);
    let mut measured = Measured::new();
    while let Some(one) = reads.try_next().await? {
        measured.extend(one);
    }
    check_rows(tasks, plan, limit, &measured).await
}

/// Reads a file, preferably on a given store.
async fn read(tasks: &TaskDispatcher, store: u64, piece: Piece) -> Result<Measured> {
    let id = piece.file.unwrap_or_default().id;
    let response = tasks.run(store, Task::Verify(piece)).await?;
    if response.lacks_identity {
        let store = response.store_id;
        let problem = identity_required();
        return Err(Error::Refused(format!("store {store}: {problem}")));
    }
    Ok([(id, response.row_bytes_max)].into())
}

/// Checks that every store can read the destination, and has the private key for each set of recipients.
async fn check_access(tasks: &TaskDispatcher, pieces: &[&Piece]) -> Result<()> {
    let mut samples = BTreeMap::new();
    for piece in pieces {
        let Some(file) = piece.file else {
            continue;
        };
        // In 0.3, each backup of a chain can have other recipients.
        let is_unknown = piece.encrypted && piece.recipients == 0;
        let keys = (piece.recipients, is_unknown.then_some(file.backup_id));
        let smallest = samples.entry(keys).or_insert(*piece);
        if piece.bytes < smallest.bytes {
            *smallest = piece;
        }
    }
    for piece in samples.into_values() {
        // Any store can get any task, and would otherwise fail it after the range is cleared.
        for store in tasks.store_ids() {
            read(tasks, store, piece.clone()).await?;
        }
    }
    Ok(())
}

/// Refuses a row that the cluster cannot take. A file's largest row may be overwritten later or lie outside the
/// range, so the keys of such a file are read as the restore would read them.
async fn check_rows(
    tasks: &TaskDispatcher,
    plan: &Plan,
    limit: RowLimit,
    measured: &Measured,
) -> Result<()> {
    let largest_row = |piece: &Piece| match measured.get(&piece.file.unwrap_or_default().id) {
        // Neither the index nor the store knows the largest row, so it may be the whole file.
        Some(0) if piece.row_bytes_max == 0 => piece.bytes.saturating_add(KEY_GROWTH_MAX),
        found => piece.row_bytes_max.max(found.copied().unwrap_or(0)),
    };
    let file_bytes = tasks.worker.limits.change_file_bytes;
    for state in plan.states() {
        let suspects = pieces(state).filter(|piece| !limit.admits(largest_row(piece)));
        for range in Vec::from_iter(suspects.map(range_of)) {
            let range = range.intersect(&plan.range);
            let mut rows = StateReader::new(&tasks.repository, state, range, file_bytes);
            while let Some(row) = rows.next_row().await? {
                limit.check_load(&row.key, row.bytes() - row.key.len())?;
            }
        }
    }
    Ok(())
}

/// Records the ranges that the backup lacks, and refuses to replace existing keys with nothing.
fn check_missing(claim: &Claim, spec: &RestoreSpec, plan: &Plan) -> Result<()> {
    let mut missing = Vec::new();
    let mut key_spaces = BTreeSet::new();
    for (label, state) in plan.labelled_states() {
        for slice in &state.bases {
            let Some(piece) = slice.piece.as_ref().filter(|piece| piece.missing) else {
                continue;
            };
            let is_txn = piece.space.unwrap_or_default().txn;
            let kind = if is_txn { "transactional" } else { "raw" };
            let start = slice_range(slice).start;
            missing.push(format!(
                "the {kind} keys of {label} from \"{}\"",
                start.escape_ascii()
            ));
            key_spaces.insert(label.clone());
        }
    }
    let Some(first) = missing.first() else {
        return Ok(());
    };
    let lacks = format!(
        "the backup lacks key ranges: {}, the first in {first}",
        missing.len()
    );
    if spec.replace {
        return Err(Error::Refused(format!(
            "{lacks}. With --replace, select only what it has with --keyspace and --range"
        )));
    }
    claim.warn(lacks);
    claim.update(|job| job.omitted = key_spaces.len() as u32);
    Ok(())
}

/// Refuses a restore that cannot fit even if the stores compress as well as the backup does.
async fn check_disk_space(client: &Client, pieces: &[&Piece], replace: bool) -> Result<()> {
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
            Some((_, Some(stats))) if stats.capacity > 0 => {
                // A replacement can free at most all that the store has.
                available += stats.available + if replace { stats.used_size } else { 0 };
            }
            // PD has no report from this store yet.
            _ => return Ok(()),
        }
    }
    if needed <= available {
        Ok(())
    } else {
        Err(Error::Refused(format!(
            "the restore needs at least {} MiB on the stores, which have {} MiB free: add disks or stores",
            needed >> 20,
            available >> 20
        )))
    }
}
