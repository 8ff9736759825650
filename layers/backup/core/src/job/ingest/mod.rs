//! The steps that restores, bulk imports and migrations share.
//!
//! | phase | step | on failure | on cancellation |
//! |---|---|---|---|
//! | starting | fence the ranges, and check that they are empty | lift | lift |
//! | clearing | delete their data and MVCC history | stay fenced | clear and lift |
//! | ingesting | write the rows and read them back | stay fenced | clear and lift |
//! | finishing | lift the fences | lift | lift |
//!
//! Each step has its own fencing token, so a delayed request of one step cannot disturb the next. A
//! failed job stays fenced, because an application would take an empty range for a new installation.
//!
//! A restore whose first coordinator is paused, as one region sees it:
//!
//! | request | token | result |
//! |---|---|---|
//! | Store 1 raises the fence. | 10 | Clients are refused. |
//! | Store 1 clears the range. | 20 | The job records 20 as the timestamp of its rows. |
//! | Store 1 raises the fence again, and writes some rows. | 30 | A late copy of the clearing is now rejected. |
//! | Store 2 takes over, raises the fence, and writes the rest. | 40 | A repeated row is the same version again. |
//! | Store 2 lifts the fence. | 50 | Clients write. |
//! | Store 1 wakes up, and sends a batch. | 30 | It is rejected, so the clients' writes stay. |

mod pieces;
mod presplit;
mod quota;
mod row_limit;
mod target;

pub(super) use pieces::write_parts;
pub use row_limit::RowLimit;
pub use target::check_key;
pub(super) use target::{Part, Target};

use super::claim::{Claim, listing};
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{Either, select};
use std::pin::pin;
use std::time::Duration;
use yadkv_client::bulk::ExportOptions;
use yadkv_client::{Client, ScanOptions};
use yadkv_proto::backuppb::{JobState, Phase, Range};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::{ClaimV1Request, ClaimV1Response, DataKind, Fence, FenceAction};

/// PD's limit on the ranges in a job's record. More are replaced by one range around all of them.
const RANGES_MAX: usize = 64;
/// The time for finding a key that a replacement deletes. A range whose read takes longer is assumed to have one.
const PROBE_TIME: Duration = Duration::from_secs(2);
/// The time in which a command that follows the job prints its notes. It polls several times as often.
const ANNOUNCEMENT_TIME: Duration = Duration::from_millis(600);

/// Refuses a job that is bound to fail, before any fence disturbs the clients, and announces what it will delete.
/// `bytes_of` returns the least that the job loads into a keyspace.
pub(super) async fn precheck(
    claim: &Claim,
    targets: &[Target],
    replace: bool,
    bytes_of: impl Fn(u32) -> u64,
) -> Result<()> {
    let client = &claim.client;
    // An earlier attempt has passed these checks, and its own fence would now fail them.
    if !claim.job().fenced.is_empty() {
        return Ok(());
    }
    let keyspaces = targets.iter().filter_map(|target| target.space.keyspace);
    let loads = keyspaces.map(|id| (id, bytes_of(id))).collect();
    quota::check_quotas(client, &loads).await?;
    let others = client.admin().job_table(true).await?.jobs;
    for target in targets {
        let range = target.routing_range(client);
        let overlaps = |other: &Range| range.overlaps(&other.clone().into());
        if let Some(other) = others.iter().find(|job| job.fenced.iter().any(overlaps)) {
            let id = other.id;
            let kind = other.kind_name();
            return Err(Error::Refused(format!(
                "{kind} job {id} has fenced {}: wait for it, repeat its exact command to resume it, \
                 or run `yadkv backup cancel {id}`",
                target.name
            )));
        }
        if !replace {
            check_empty(client, target, 0).await?;
        }
    }
    if replace {
        announce_deletions(claim, targets).await?;
    }
    Ok(())
}

/// Notes the targets that have keys, and gives the command time to print all notes so far.
async fn announce_deletions(claim: &Claim, targets: &[Target]) -> Result<()> {
    let client = &claim.client;
    let runtime = claim.client.runtime();
    let mut names = Vec::new();
    for target in targets {
        if may_have_keys(client, target).await {
            names.push(target.describe());
        }
    }
    names.dedup();
    if names.is_empty() {
        claim.note("--replace finds no keys to delete".into());
    }
    claim.note_all(listing("--replace deletes", names));
    claim.save().await?;
    runtime.sleep(ANNOUNCEMENT_TIME).await;
    Ok(())
}

pub(super) async fn may_have_keys(client: &Client, target: &Target) -> bool {
    let read = pin!(first_key(client, target, 0));
    // A lock or a fence without a job can hold up the read, but not a replacement.
    let first = select(read, client.runtime().sleep(PROBE_TIME)).await;
    !matches!(first, Either::Left((Ok(None), _)))
}

/// Takes the job to the ingesting phase, and returns the token for it.
pub(super) async fn begin(claim: &Claim, targets: &[Target], replace: bool) -> Result<u64> {
    let client = &claim.client;
    if let Some(target) = targets
        .iter()
        .find(|target| target.space.keyspace.is_none())
    {
        claim_v1(client, target.space.txn).await?;
    }
    // PD learns the ranges before any region is fenced, so that a successor or a cancellation finds
    // every fence.
    register(claim, targets).await?;
    // A successor skips the parts that the job counts as done, so it must not clear them.
    if claim.job().phase() != Phase::Ingesting {
        let fence_token = raise(claim, targets).await?;
        // The fence admits no new locks, but the transactions that hold some can still commit. They
        // must end before the range is judged or cleared.
        for target in targets.iter().filter(|target| target.space.txn) {
            client
                .space(target.space)
                .resolve_locks(&target.range)
                .await?;
        }
        // A client may have written since the precheck. Behind the fence, the answer is final.
        if claim.job().phase() == Phase::Starting && !replace {
            for target in targets {
                check_empty(client, target, fence_token).await?;
            }
        }
        // Taking the next token saves this phase before anything is deleted. A failure then leaves
        // the fence up, and no client sees a half-cleared range.
        claim.update(|job| job.set_phase(Phase::Clearing));
        // Every read that the ranges have served is below this timestamp, so the new versions above it
        // change no snapshot.
        let mut ts = claim.new_token().await?;
        if planted::is(Planted::TimestampBeforeFence) {
            ts = fence_token;
        }
        change_all(claim, ts, FenceAction::Clear).await?;
        claim.update(|job| {
            job.ts = ts;
            job.set_phase(Phase::Ingesting);
        });
    }
    raise(claim, targets).await
}

/// Opens the ranges to clients. All their data must be verified.
pub(super) async fn finish(claim: &Claim) -> Result<()> {
    assert_eq!(
        claim.job().phase(),
        Phase::Ingesting,
        "only loaded ranges are opened"
    );
    // `lift` saves this phase before it opens a range, so no successor writes over a client.
    claim.update(|job| job.set_phase(Phase::Finishing));
    lift(claim).await
}

pub(super) async fn lift(claim: &Claim) -> Result<()> {
    change_all(claim, claim.new_token().await?, FenceAction::Lift).await?;
    // A successor must never find this phase without the fences, or it would start again.
    claim.update(|job| {
        job.fenced.clear();
        if job.phase() == Phase::Finishing {
            job.set_state(JobState::Succeeded);
        }
    });
    Ok(())
}

/// Cleans up as in the module's table. Returns true if the job has finished after all.
pub(super) async fn abandon(claim: &Claim, is_cancelled: bool) -> Result<bool> {
    let job = claim.job();
    match job.phase() {
        _ if job.fenced.is_empty() => return Ok(job.phase() == Phase::Finishing),
        Phase::Clearing | Phase::Ingesting if !is_cancelled => return Ok(false),
        // The old keys are lost either way, and a part of the new ones could pass for all of them.
        Phase::Clearing | Phase::Ingesting => {
            change_all(claim, claim.new_token().await?, FenceAction::Clear).await?;
        }
        Phase::Starting | Phase::Finishing => {}
    }
    lift(claim).await?;
    Ok(job.phase() == Phase::Finishing)
}

/// Records the ranges in PD, which refuses those of another job.
async fn register(claim: &Claim, targets: &[Target]) -> Result<()> {
    let mut ranges: Vec<_> = targets
        .iter()
        .map(|target| target.routing_range(&claim.client))
        .collect();
    ranges.sort_by(|left, right| left.start.cmp(&right.start));
    let join = |next: &mut KeyRange, last: &mut KeyRange, gaps_allowed: bool| {
        let joins = gaps_allowed || last.end.is_empty() || next.start <= last.end;
        if joins && !last.covers(next) {
            last.end = next.end.clone();
        }
        joins
    };
    ranges.dedup_by(|next, last| join(next, last, false));
    if ranges.len() > RANGES_MAX {
        ranges.dedup_by(|next, last| join(next, last, true));
    }
    let ranges: Vec<Range> = ranges.into_iter().map(Range::from).collect();
    let known = claim.job().fenced;
    // Replacing the recorded ranges would leave fences that nothing lifts.
    if !known.is_empty() && known != ranges {
        return Err(Error::Refused(
            "the job's key ranges have changed: cancel it".into(),
        ));
    }
    claim.update(|job| job.fenced = ranges);
    let saved = claim.save().await;
    // The ranges may be another job's, whose fences this job's clean-up must not lift. After any
    // other error, PD may have recorded them.
    if matches!(saved, Err(Error::Refused(_))) {
        claim.update(|job| job.fenced = known);
    }
    saved
}

async fn raise(claim: &Claim, targets: &[Target]) -> Result<u64> {
    let token = claim.new_token().await?;
    for target in targets {
        let kind = DataKind::of(target.space.txn, target.space.keyspace.is_some());
        let KeyRange { start, end } = target.routing_range(&claim.client);
        let action = FenceAction::Raise.into();
        let kind = kind.into();
        claim
            .client
            .admin()
            .fence(Fence {
                token,
                action,
                kind,
                start,
                end,
            })
            .await?;
    }
    Ok(token)
}

/// Clears or lifts whatever is fenced in the job's ranges. This needs no targets, so any store can
/// cancel a job.
async fn change_all(claim: &Claim, token: u64, action: FenceAction) -> Result<()> {
    for Range { start, end } in claim.job().fenced {
        let change = Fence {
            token,
            action: action.into(),
            start,
            end,
            ..Fence::default()
        };
        claim.client.admin().fence(change).await?;
    }
    Ok(())
}

/// Returns the first key of a target. `token` is that of its fence, or 0 if it has none.
async fn first_key(client: &Client, target: &Target, token: u64) -> Result<Option<Bytes>> {
    let space = client.space(target.space);
    let range = target.range.clone();
    let mut found = None;
    if target.space.txn && token == 0 {
        let snapshot = space.transactions().snapshot(client.timestamp().await?);
        let options = ScanOptions {
            limit: Some(1),
            keys_only: true,
            ..ScanOptions::default()
        };
        found = snapshot
            .scan(range.start, range.end, options)
            .try_next()
            .await?
            .map(|pair| pair.key);
    } else {
        let options = ExportOptions {
            page_bytes: 64 << 10,
            token,
            ..ExportOptions::default()
        };
        // A page without rows does not end the range.
        let mut export = space.export(range, options);
        while found.is_none()
            && let Some(page) = export.next_page().await?
        {
            found = page.rows.into_iter().next().map(|row| row.key);
        }
    }
    Ok(found)
}

/// Fails if a target has a key.
async fn check_empty(client: &Client, target: &Target, token: u64) -> Result<()> {
    first_key(client, target, token).await?.map_or(Ok(()), |key| {
        Err(Error::Refused(format!(
            "the range is not empty: {} include \"{}\". Pass --replace to delete them, or choose \
             another keyspace",
            target.name,
            key.escape_ascii()
        )))
    })
}

async fn claim_v1(client: &Client, txn: bool) -> Result<()> {
    let wanted = if txn {
        V1Owner::Transactions
    } else {
        V1Owner::Raw
    };
    let request = |header| {
        ClaimV1Request {
            header,
            owner: wanted.into(),
        }
        .into()
    };
    let response: ClaimV1Response = client
        .admin()
        .ask("claim the V1 key space", request)
        .await?;
    match response.owner() {
        owner if owner == wanted => Ok(()),
        V1Owner::Nobody => Err(Error::Refused(response.refused)),
        owner => Err(v1_conflict(owner)),
    }
}

pub(super) fn v1_conflict(owner: V1Owner) -> Error {
    let name = if owner == V1Owner::Raw {
        "raw"
    } else {
        "transactional"
    };
    Error::Refused(format!(
        "this cluster's API V1 key space belongs permanently to {name} clients: use a keyspace or a new cluster"
    ))
}
