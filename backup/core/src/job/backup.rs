//! The coordinator of a backup.
//!
//! 1. It takes the backup's timestamp, sets a GC barrier, and commits an incomplete backup.
//! 2. It divides the ranges that no piece covers at the region boundaries, and dispatches them.
//! 3. It commits the finished pieces from time to time, so that a successor can skip them.
//! 4. It checks that the pieces cover everything and that their files exist, and marks the backup
//!    complete.

use super::barrier::Barrier;
use super::claim::Claim;
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::prune::{self, DAY_MS};
use crate::repository::Repository;
use crate::repository::coverage::{Coverage, spaces};
use crate::task::Dispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use yadkv_client::Client;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{
    Backup, BackupSpec, BackupTask, ClusterMetadata, Index, JobState, Manifest, Phase, PruneSpec,
    Selection, Space,
};
use yadkv_proto::key::KeyRange;
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::{GetMetadataRequest, GetMetadataResponse};

/// The size at which new pieces are committed before the checkpoint interval is over.
const INDEX_BYTES: usize = 1 << 20;

pub(super) async fn run(claim: &Claim, tasks: &Dispatcher, spec: &BackupSpec) -> Result<()> {
    let (repository, ttl) = (&tasks.worker.repository, tasks.worker.limits.barrier_ttl);
    let backup = begin(claim, tasks, spec).await?;
    claim.update(|job| (job.backup_id, job.ts) = (backup.id, backup.ts));
    let mut writer = Writer {
        claim,
        tasks,
        backup,
    };
    if !writer.backup.complete {
        let ts = writer.backup.ts;
        match planted::is(Planted::BarrierOmitted) {
            true => writer.write().await?,
            false => barrier(claim).hold(ts, ttl, writer.write()).await?,
        }
    }
    let Backup {
        rows,
        bytes,
        schedule,
        ..
    } = writer.backup;
    claim.update(|job| (job.rows, job.bytes, job.total_bytes) = (rows, bytes, bytes));
    if spec.keep_ms != 0 {
        let prune = PruneSpec {
            keep_ms: spec.keep_ms,
            grace_ms: DAY_MS.min(spec.keep_ms),
            dry_run: false,
        };
        claim.note(
            match prune::run(repository, prune, Some(&schedule), claim.now_ms().await?).await {
                Ok(report) => report.summary(false),
                Err(error) => format!("the backup is complete, but pruning has failed: {error}"),
            },
        );
    }
    Ok(())
}

/// Returns the job's barrier. Its name includes the timestamp, because two coordinators may each begin
/// with one before the catalog decides between them.
fn barrier(claim: &Claim) -> Barrier<'_> {
    let job = claim.job();
    Barrier {
        client: &claim.client,
        name: format!("backup-{}-{}", job.id, job.ts),
    }
}

/// Returns the job's entry in the catalog, which it creates unless a predecessor has.
async fn begin(claim: &Claim, tasks: &Dispatcher, spec: &BackupSpec) -> Result<Backup> {
    let (client, job) = (&claim.client, claim.job());
    let (repository, cluster_id) = (&tasks.worker.repository, client.cluster_id());
    let now = client.timestamp().await?;
    // A keyspace that has data at the timestamp exists by now.
    let metadata = cluster_metadata(client).await?.metadata.unwrap_or_default();
    let metadata = select(metadata, &spec.selection.clone().unwrap_or_default())?;
    repository.initialize(cluster_id).await?;
    if let Some(backup) = find(&repository.commit(cluster_id, |_| Ok(())).await?, job.id)? {
        return Ok(backup);
    }
    claim.update(|job| (job.backup_id, job.ts) = (job.id, now.version()));
    let is_held = planted::is(Planted::BarrierOmitted)
        || barrier(claim)
            .set(now.version(), tasks.worker.limits.barrier_ttl)
            .await?;
    if !is_held {
        return Err(Error::Unavailable(
            "GC has passed the backup's timestamp".into(),
        ));
    }
    let backup = Backup {
        id: job.id,
        ts: now.version(),
        updated_ms: now.physical_ms,
        schedule: job.schedule,
        selection: spec.selection.clone(),
        metadata: Some(
            repository
                .put_record(job.id, client.runtime().random(), &metadata)
                .await?,
        ),
        encrypted: repository.encrypt.is_some(),
        ..Backup::default()
    };
    let add = |catalog: &mut Manifest| {
        if find(catalog, backup.id)?.is_none() {
            catalog.backups.push(backup.clone());
            catalog.backups.sort_by_key(|backup| backup.ts);
        }
        Ok(())
    };
    find(&repository.commit(cluster_id, add).await?, job.id)?.ok_or_else(removed)
}

pub(super) async fn cluster_metadata(client: &Client) -> Result<GetMetadataResponse> {
    let request = |header| GetMetadataRequest { header }.into();
    Ok(client.admin().ask("cluster metadata", request).await?)
}

/// Reduces the metadata to the selected key spaces.
pub(super) fn select(
    mut metadata: ClusterMetadata,
    selection: &Selection,
) -> Result<ClusterMetadata> {
    metadata
        .keyspaces
        .retain(|keyspace| keyspace.state() != KeyspaceState::Tombstone);
    metadata.keyspaces.sort_by_key(|keyspace| keyspace.id);
    if selection.is_all() {
        return Ok(metadata);
    }
    metadata
        .keyspaces
        .retain(|keyspace| selection.keyspaces.contains(&keyspace.name));
    let is_unknown = |name: &&String| metadata.keyspaces.iter().all(|one| one.name != **name);
    if let Some(name) = selection.keyspaces.iter().find(is_unknown) {
        return Err(Error::Refused(format!("there is no keyspace {name:?}")));
    }
    if !selection.v1 {
        metadata.set_v1_owner(V1Owner::Nobody);
    }
    Ok(metadata)
}

fn find(catalog: &Manifest, id: u64) -> Result<Option<Backup>> {
    match catalog
        .removals
        .iter()
        .any(|removal| removal.backup_id == id)
    {
        true => Err(removed()),
        false => Ok(catalog
            .backups
            .iter()
            .find(|backup| backup.id == id)
            .cloned()),
    }
}

fn removed() -> Error {
    Error::Refused(
        "the unfinished backup has been removed from the catalog: start a new one".into(),
    )
}

/// Fills an incomplete backup.
struct Writer<'a> {
    claim: &'a Claim,
    tasks: &'a Dispatcher,
    /// The backup as this coordinator has last committed it.
    backup: Backup,
}

impl Writer<'_> {
    async fn write(&mut self) -> Result<()> {
        let repository = &self.tasks.worker.repository;
        let spaces = spaces(&repository.metadata(&self.backup).await?);
        let missing = self.plan(&spaces).await?;
        self.dispatch(missing).await?;
        let pieces = repository.pieces(&self.backup).await?;
        let errors = repository.check_sizes(self.backup.id, &pieces).await?;
        if let Some(error) = errors
            .into_iter()
            .find(|_| !planted::is(Planted::UploadUnconfirmed))
        {
            return Err(error);
        }
        let coverage = Coverage::new(pieces);
        for space in spaces {
            coverage.tiling(space, &KeyRange::default())?;
        }
        self.claim.update(|job| job.set_phase(Phase::Finishing));
        self.claim.save().await?;
        self.commit(Backup {
            complete: true,
            ..self.backup.clone()
        })
        .await
    }

    /// Returns a task and its preferred store for each region that the backup lacks.
    async fn plan(&self, spaces: &[Space]) -> Result<Vec<(u64, Task)>> {
        let coverage = Coverage::new(self.tasks.worker.repository.pieces(&self.backup).await?);
        let mut tasks = Vec::new();
        for space in spaces {
            let client = self.claim.client.space(*space);
            for gap in coverage.gaps(*space, &KeyRange::default()) {
                tasks.extend(client.regions(&gap).await?.into_iter().map(|part| {
                    let task = BackupTask {
                        metadata: self.backup.metadata,
                        space: Some(*space),
                        range: Some(part.range.into()),
                        ts: self.backup.ts,
                    };
                    (part.leader_store, Task::Backup(task))
                }));
            }
        }
        Ok(tasks)
    }

    async fn dispatch(&mut self, missing: Vec<(u64, Task)>) -> Result<()> {
        let (claim, tasks, runtime) = (self.claim, self.tasks, self.claim.client.runtime());
        let (earlier_bytes, count) = (self.backup.bytes, missing.len() as u64);
        claim.update(|job| (job.rows, job.bytes) = (self.backup.rows, earlier_bytes));
        let results = stream::iter(missing).map(|(store, task)| tasks.run(store, task));
        let mut results = results.buffer_unordered(tasks.prepare().await?);
        let (mut index, mut index_bytes, mut done) = (Index::default(), 0, 0);
        let mut committed_at = runtime.now();
        while let Some(response) = results.try_next().await? {
            done += 1;
            for piece in response.pieces {
                claim.update(|job| {
                    (job.rows, job.bytes) = (job.rows + piece.rows, job.bytes + piece.bytes);
                    job.total_bytes = earlier_bytes + (job.bytes - earlier_bytes) / done * count;
                });
                index_bytes += piece.encoded_len();
                index.pieces.push(piece);
            }
            let is_due =
                runtime.now().since(committed_at) >= tasks.worker.limits.checkpoint_interval;
            if is_due || index_bytes >= INDEX_BYTES || done == count {
                self.checkpoint(std::mem::take(&mut index)).await?;
                (index_bytes, committed_at) = (0, runtime.now());
            }
        }
        Ok(())
    }

    async fn checkpoint(&mut self, index: Index) -> Result<()> {
        let (repository, id) = (
            &self.tasks.worker.repository,
            self.claim.client.runtime().random(),
        );
        let mut next = self.backup.clone();
        repository.add_index(&mut next, id, &index).await?;
        if index
            .pieces
            .iter()
            .any(|piece| piece.file.is_some() && piece.encrypted != next.encrypted)
        {
            let reason =
                "only some stores encrypt the destination: give all of them the same recipients";
            return Err(Error::Refused(reason.into()));
        }
        self.commit(next).await?;
        self.claim
            .update(|job| job.pieces_done += index.pieces.len() as u64);
        Ok(())
    }

    /// Replaces the backup's entry, unless another coordinator has changed it. Their pieces could
    /// otherwise overlap, and mix two snapshots of one region.
    async fn commit(&mut self, mut next: Backup) -> Result<()> {
        next.updated_ms = self.claim.now_ms().await?;
        let replace = |catalog: &mut Manifest| {
            let entry = catalog
                .backups
                .iter_mut()
                .find(|backup| backup.id == next.id);
            match entry.ok_or_else(removed)? {
                entry if *entry == self.backup || *entry == next => entry.clone_from(&next),
                _ => {
                    return Err(Error::Unavailable(
                        "another coordinator has added to the backup".into(),
                    ));
                }
            }
            Ok(())
        };
        self.tasks
            .worker
            .repository
            .commit(self.claim.client.cluster_id(), replace)
            .await?;
        self.backup = next;
        Ok(())
    }
}

/// Gives up the backup of a failed or cancelled job. Returns true if it is complete after all.
pub(super) async fn abandon(claim: &Claim, repository: Option<&Repository>) -> bool {
    let job = claim.job();
    let (Some(repository), Phase::Finishing) = (repository, job.phase()) else {
        return false;
    };
    // A commit may be in flight. Once the removal is committed, that one cannot succeed.
    match remove_if_incomplete(claim, repository).await {
        Ok(catalog) if catalog.backups.iter().any(|backup| backup.id == job.id) => return true,
        Ok(_) => claim.update(|job| job.set_phase(Phase::Starting)),
        Err(_) => {}
    }
    false
}

/// Releases the barrier of a job that has ended, and deletes the files of an unfinished backup. The
/// barrier's expiry and pruning make up for any failure here.
pub(super) async fn release(claim: &Claim, repository: Option<&Repository>) {
    let job = claim.job();
    if job.backup_id == 0 {
        return;
    }
    barrier(claim).release().await;
    // The saved state excludes a successor, and the phase excludes a predecessor's final commit. The
    // files go first, because a full destination may have no room for the manifest.
    if let Some(repository) = repository
        && job.state() != JobState::Succeeded
        && job.phase() != Phase::Finishing
    {
        let _ = repository.delete_backup(job.id).await;
        let _ = remove_if_incomplete(claim, repository).await;
    }
}

async fn remove_if_incomplete(claim: &Claim, repository: &Repository) -> Result<Manifest> {
    let job = claim.job();
    let remove = |catalog: &mut Manifest| {
        if !catalog
            .backups
            .iter()
            .any(|backup| backup.id == job.id && backup.complete)
        {
            prune::remove(catalog, job.id, job.updated_ms);
        }
        Ok(())
    };
    repository.commit(claim.client.cluster_id(), remove).await
}
