//! Creates a backup's entry in the catalog, or finds the one that a predecessor has created.

use super::job_barrier;
use super::scans::unreliable_store;
use super::scheduler::record;
use super::writer::{BackupWriter, removed};
use crate::error::{Error, Result};
use crate::job::barrier::Barrier;
use crate::job::claim::Claim;
use crate::job::metadata::{backup_metadata, check_keyspaces, cluster_metadata, fenced, select};
use crate::job::until;
use crate::planted::{self, Planted};
use crate::repository::catalog::{self, chain};
use crate::repository::coverage::spaces;
use crate::repository::inventory::KeySpace;
use crate::task::TaskDispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use yadkv_client::Client;
use yadkv_proto::backuppb::{Backup, BackupSpec, ClusterMetadata, Manifest, Phase, Selection};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pause;
use yadkv_proto::pdpb::{GetGcSafePointRequest, GetGcSafePointResponse};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::ts::Ts;

/// The length of a chain at which the next backup is a full one. A restore reads all of its indexes.
const CHAIN_MAX: usize = 500;
/// The number of spaces whose recording starts at once.
const WATCHES: usize = 16;

pub(super) async fn run<'a>(
    claim: &'a Claim,
    tasks: &'a TaskDispatcher,
    spec: &BackupSpec,
) -> Result<BackupWriter<'a>> {
    let client = &claim.client;
    let id = claim.job().id;
    let repository = &tasks.repository;
    let cluster_id = client.cluster_id();
    let mut catalog = open(claim, tasks, spec).await?;
    check_history(claim, &catalog).await?;
    let now = Ts(client.timestamp().await?.version());
    let mut spec = spec.clone();
    let selection = spec.selection.clone().unwrap_or_default();
    // A keyspace that has data at the timestamp exists by now.
    let found = backup_metadata(client, &selection).await?;
    let metadata = select(found.metadata.unwrap_or_default(), &selection);
    if selection.is_all() && found.is_partial {
        // Pruning and restores would otherwise take it for a newer backup of all the other keyspaces too.
        spec.selection = Some(visible_selection(claim, &metadata)?);
    } else if selection.is_all() && metadata.policy.is_none() {
        claim.warn("the backup has no access policy, which PD shows only to an admin".into());
    }
    let spec = &spec;
    if find(&catalog, id)?.is_none() {
        let backup = prepare(claim, tasks, spec, &metadata, &catalog, now).await?;
        let add = |catalog: &mut Manifest| {
            if find(catalog, id)?.is_none() {
                // Pruning keeps the parent from this commit on.
                let lost =
                    |_| Error::Unavailable("the previous backup has just been pruned".into());
                chain(&catalog.backups, &backup).map_err(lost)?;
                catalog.backups.push(backup.clone());
                catalog.backups.sort_by_key(|backup| backup.ts);
            }
            Ok(())
        };
        catalog = repository.commit(cluster_id, add).await?;
    }
    // Two coordinators may each have prepared an entry. Both go on with the committed one.
    let backup = find(&catalog, id)?.ok_or_else(removed)?.clone();
    claim.update(|job| {
        job.backup_id = id;
        job.ts = backup.ts;
        job.read_ts = backup.start_ts;
    });
    BackupWriter::load(claim, tasks, catalog, backup).await
}

/// Returns the catalog. This comes before the backup takes its timestamp, because it may wait for the destination.
async fn open(claim: &Claim, tasks: &TaskDispatcher, spec: &BackupSpec) -> Result<Manifest> {
    let client = &claim.client;
    // A successor leaves out a keyspace that was deleted after the backup began.
    if claim.job().backup_id == 0 {
        let selection = spec.selection.clone().unwrap_or_default();
        check_keyspaces(&client.admin(), &selection).await?;
    }
    tasks.repository.initialize(client.cluster_id()).await?;
    tasks
        .repository
        .commit(client.cluster_id(), |_| Ok(()))
        .await
}

/// Names the key spaces of a tenant that has asked for all of them.
fn visible_selection(claim: &Claim, metadata: &ClusterMetadata) -> Result<Selection> {
    let mut keyspaces = Vec::from_iter(metadata.keyspaces.iter().map(|one| one.name.clone()));
    keyspaces.sort();
    let selection = Selection {
        keyspaces,
        v1: metadata.v1_owner() != V1Owner::Nobody,
    };
    if selection.is_all() {
        return Err(Error::Refused(
            "this principal has no grant in any keyspace: ask an admin for the read role".into(),
        ));
    }
    claim.note(format!(
        "the backup has only the keyspaces in which this principal has a grant: {}",
        selection.keyspaces.join(", ")
    ));
    Ok(selection)
}

/// Finds the entry of a continuous backup that has become restorable. If it is gone, the destination may
/// only be unmounted, so the job waits for it instead of starting a new repository.
pub(super) async fn resume<'a>(
    claim: &'a Claim,
    tasks: &'a TaskDispatcher,
) -> Result<BackupWriter<'a>> {
    let id = claim.job().id;
    let gone = |reason: &str| {
        Error::Storage(format!(
            "{reason}. Repair the destination, or run `yadkv backup cancel {id}` to start again"
        ))
    };
    let catalog = match tasks
        .repository
        .commit(claim.client.cluster_id(), |_| Ok(()))
        .await
    {
        Err(Error::Refused(reason)) => return Err(gone(&reason)),
        catalog => catalog?,
    };
    let backup = find(&catalog, id)?
        .ok_or_else(|| gone("the backup is not in the catalog"))?
        .clone();
    check_history(claim, &catalog).await?;
    let repository = &tasks.repository;
    // 0.3 has not recorded the recipients, so its backups go on until the schedule's next full one.
    let has_other_keys = backup.recipients != 0 && backup.recipients != repository.recipients();
    if has_other_keys || backup.encrypted != repository.encrypt.is_some() {
        return Err(Error::Refused(
            "the destination's recipients have changed, so this backup ends, and its schedule starts a full one".into(),
        ));
    }
    BackupWriter::load(claim, tasks, catalog, backup).await
}

/// Refuses a destination that has a backup of a history which the cluster has lost, because it was
/// [returned to a copy](yadkv_proto::pause). The cluster gives the ids of that history's jobs and keyspaces to others, and no
/// later change takes its writes back. Restores and pruning would mix the two histories.
async fn check_history(claim: &Claim, catalog: &Manifest) -> Result<()> {
    let request = |header| GetGcSafePointRequest { header }.into();
    let response: GetGcSafePointResponse = claim.client.admin().ask("PD's pauses", request).await?;
    let mut backups = catalog.backups.iter().chain(catalog::removed(catalog));
    let is_lost =
        |backup: &&Backup| pause::is_lost(&response.pauses, Ts::first_of_ms(backup.updated_ms));
    let Some(lost) = backups.find(is_lost) else {
        return Ok(());
    };
    let own_id = claim.job().backup_id;
    let mut backups = catalog.backups.iter().chain(catalog::removed(catalog));
    if backups.any(|backup| backup.id == own_id && backup.complete) {
        // The job has completed it in the lost history. The clean-up would delete its files in any other phase.
        claim.update(|job| job.set_phase(Phase::Finishing));
    }
    Err(Error::Refused(format!(
        "the cluster was returned to a copy of its directories from before backup {}: use a new destination, and keep \
         this one for restores",
        lost.id
    )))
}

/// Returns a new entry, whose history is protected from GC.
async fn prepare(
    claim: &Claim,
    tasks: &TaskDispatcher,
    spec: &BackupSpec,
    metadata: &ClusterMetadata,
    catalog: &Manifest,
    now: Ts,
) -> Result<Backup> {
    let client = &claim.client;
    let repository = &tasks.repository;
    let job = claim.job();
    let unreliable_store = unreliable_store(client).await?;
    if let Some(store) = unreliable_store {
        claim.warn(format!(
            "the backup may lack a transactional write, because the scans of 0.5.0 can miss one: upgrade or remove \
             store {store}"
        ));
    }
    let mut backup = Backup {
        id: job.id,
        ts: now.0,
        start_ts: now.0,
        updated_ms: now.physical_ms(),
        schedule: job.schedule,
        selection: spec.selection.clone(),
        encrypted: repository.encrypt.is_some(),
        recipients: repository.recipients(),
        continuous: spec.continuous,
        has_reliable_scans: unreliable_store.is_none(),
        ..Backup::default()
    };
    if spec.incremental {
        let mut found = parent(&catalog.backups, &backup, spec.full_every_ms);
        if let Ok(parent) = found {
            // The new backup would be complete, but could not be restored.
            match repository
                .check_present(&chain(&catalog.backups, parent)?)
                .await
            {
                Err(Error::Corrupt(problem)) => {
                    tracing::warn!(job = job.id, problem, "an earlier backup is damaged");
                    found = Err(problem);
                }
                checked => checked?,
            }
        }
        match found {
            Ok(parent) => {
                backup.parent = parent.id;
                backup.start_ts = parent.ts;
                backup.clock.extend(parent.clock.last());
                // The backup must include every acknowledged raw write, and a chain is valid only
                // if its timestamps rise.
                let stamp = last_stamp(client, metadata, tasks.worker.limits.fence_wait).await?;
                backup.ts = now.max(Ts(parent.ts).next()).max(stamp).0;
            }
            Err(reason) => claim.warn(format!("this is a full backup, because {reason}")),
        }
    }
    claim.update(|job| {
        job.backup_id = job.id;
        job.ts = backup.ts;
        job.read_ts = backup.start_ts;
    });
    // The barrier comes before the commit of the entry, which binds every successor to these
    // timestamps.
    if !planted::is(Planted::BarrierOmitted) {
        let barrier = job_barrier(claim);
        let ttl = tasks.worker.limits.barrier_ttl;
        let ts = protect(&barrier, &backup, ttl).await?;
        if !barrier.set(ts, ttl).await? {
            return Err(Error::Unavailable(
                "GC has passed the backup's timestamp".into(),
            ));
        }
    }
    let object = repository.put_record(job.id, client.runtime().random(), metadata);
    backup.metadata = Some(object.await?);
    Ok(backup)
}

/// Returns the oldest timestamp of a backup that GC has not passed, as far as it can tell.
pub(super) async fn protect(barrier: &Barrier<'_>, backup: &Backup, ttl: Duration) -> Result<Ts> {
    let start_ts = Ts(backup.start_ts);
    // If GC has passed the parent, the changed regions get new bases, which need only the backup's
    // own timestamp.
    let is_held = !start_ts.is_zero() && barrier.set(start_ts, ttl).await?;
    Ok(if is_held { start_ts } else { Ts(backup.ts) })
}

/// Returns the backup that a new one continues, or the reason why there is none.
fn parent<'a>(
    backups: &'a [Backup],
    new: &Backup,
    full_every_ms: u64,
) -> std::result::Result<&'a Backup, String> {
    let is_same = |one: &&Backup| {
        let selections =
            [&one.selection, &new.selection].map(|one| one.clone().unwrap_or_default());
        one.complete
            && !one.continuous
            && one.schedule == new.schedule
            && selections[0] == selections[1]
    };
    let parent = backups.iter().filter(is_same).max_by_key(|one| one.ts);
    let parent =
        parent.ok_or("the destination has no earlier one of the same key spaces and schedule")?;
    let chain = chain(backups, parent).map_err(|error| error.to_string())?;
    // Jobs start a little late, so the run that is closest to the due time counts.
    let age_ms = |ts: Ts| Ts(new.ts).since(ts).as_millis() as u64;
    let full_age_ms = age_ms(Ts(chain[0].start_ts));
    let next_ms = age_ms(Ts(parent.ts)) / 2;
    if full_every_ms != 0 && full_age_ms.saturating_add(next_ms) >= full_every_ms {
        Err("the schedule's next one is due".into())
    } else if chain.len() >= CHAIN_MAX {
        Err(format!("the last one has {CHAIN_MAX} incremental backups"))
    } else if parent.windows.is_empty() {
        Err(format!("backup {} is a dump or has format 1", parent.id))
    } else if parent.encrypted != new.encrypted {
        Err(format!(
            "the encryption has changed since backup {}",
            parent.id
        ))
    } else if parent.recipients != new.recipients {
        Err(format!(
            "backup {} may be encrypted for other recipients",
            parent.id
        ))
    } else if new.has_reliable_scans && !parent.has_reliable_scans {
        Err(format!(
            "backup {} may lack a write that a scan of 0.5.0 has missed",
            parent.id
        ))
    } else {
        Ok(parent)
    }
}

/// Returns a timestamp at or above the stamps of all acknowledged raw writes, which can lead PD's time.
async fn last_stamp(
    client: &Client,
    metadata: &ClusterMetadata,
    fence_wait: Duration,
) -> Result<Ts> {
    // A watch would wait for a fence to be lifted, and no client writes behind one.
    let skipped = fenced(&cluster_metadata(client).await?);
    let mut raw = spaces(metadata);
    raw.retain(|space| !space.txn && !skipped.contains(&KeySpace::of(*space)));
    let checkpoints = stream::iter(raw).map(|space| record(client, space, KeyRange::default()));
    let checkpoints = checkpoints.buffer_unordered(WATCHES);
    let newest = checkpoints.try_fold(Ts::ZERO, async |last, ts| Ok(ts.max(last)));
    // A fence that is raised after that look-up would block a watch too. The job's next attempt
    // skips it.
    let new_fence = async {
        loop {
            client.runtime().sleep(fence_wait).await;
            match cluster_metadata(client).await {
                Ok(found) if fenced(&found).is_subset(&skipped) => {}
                Ok(_) => return Error::Unavailable("a key space has just been fenced".into()),
                Err(error) => return error,
            }
        }
    };
    until(newest, new_fence).await
}

fn find(catalog: &Manifest, id: u64) -> Result<Option<&Backup>> {
    // Its files are due for deletion, so a late coordinator must not list it again.
    if catalog.removals.iter().any(|one| one.backup_id == id) {
        Err(removed())
    } else {
        Ok(catalog.backups.iter().find(|backup| backup.id == id))
    }
}
