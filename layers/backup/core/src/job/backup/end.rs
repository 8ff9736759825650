//! Cleans up after a backup job has ended.

use super::{history, job_barrier};
use crate::error::Result;
use crate::job::claim::Claim;
use crate::prune;
use crate::repository::Repository;
use yadkv_proto::backuppb::{JobState, Manifest, Phase};

/// Gives up the backup of a failed or cancelled job. Returns true if it has done all its work after all.
pub(in crate::job) async fn abandon(claim: &Claim, repository: Option<&Repository>) -> bool {
    let job = claim.job();
    let (Some(repository), Phase::Finishing) = (repository, job.phase()) else {
        return false;
    };
    // A continuous backup keeps the times that it has reached.
    if job.has_streamed() {
        return false;
    }
    // A commit may be in flight. Once the removal is committed, that one cannot succeed.
    match remove_if_incomplete(claim, repository).await {
        Ok(catalog) if catalog.backups.iter().any(|backup| backup.id == job.id) => return true,
        // Leaving the finishing phase allows `release` to delete the files.
        Ok(_) => claim.update(|job| job.set_phase(Phase::Starting)),
        // The phase stays, and with it the files.
        Err(error) => {
            tracing::warn!(job = job.id, %error, "cannot tell whether the backup is complete")
        }
    }
    false
}

/// Releases the barriers of a job that has ended, and deletes the files of an unfinished backup. Their
/// expiry and pruning make up for any failure here.
pub(in crate::job) async fn release(claim: &Claim, repository: Option<&Repository>) {
    let job = claim.job();
    // A store must not delete the barriers that a tenant's record names, which could be another job's.
    if job.backup_id == 0 || (repository.is_none() && !job.principal.is_empty()) {
        return;
    }
    job_barrier(claim).release().await;
    history::stream_barrier(claim).release().await;
    // The saved state excludes a successor, and the phase excludes a predecessor's final commit. The
    // files go first, because a full destination may have no room for the manifest.
    if let Some(repository) = repository
        && job.state() != JobState::Succeeded
        && job.phase() != Phase::Finishing
    {
        let deleted = repository.delete_backup(job.id).await;
        let removed = remove_if_incomplete(claim, repository).await;
        if let Some(error) = deleted.err().or(removed.err()) {
            tracing::warn!(job = job.id, %error, "an unfinished backup is left to pruning");
        }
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
