//! A coordinator's view of its backup, and the commits that change it.
//!
//! A commit is a compare-and-swap on the backup's entry in the catalog. A deposed coordinator and its
//! successor may both still be writing:
//!
//! | coordinator | expects | finds | result |
//! |---|---|---|---|
//! | deposed | index 1 | index 1 | It commits indexes 1 and 2, which are valid whoever wrote them. |
//! | successor | index 1 | indexes 1 and 2 | It fails, and its next attempt loads both. |
//! | successor | indexes 1 and 2 | indexes 1 and 2 | It commits indexes 1 to 3. |

use super::omission::Unfenced;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::metadata::cluster_metadata;
use crate::repository::catalog::chain;
use crate::repository::coverage::Coverage;
use crate::repository::{Repository, clock, timeline};
use crate::task::TaskDispatcher;
use std::time::Duration;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Garbage, Index, Manifest, Object};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// The time for which a commit may build on the last manifest without listing the newer ones.
const CATALOG_AGE_MAX: Duration = Duration::from_secs(600);

pub(super) struct BackupWriter<'a> {
    pub(super) claim: &'a Claim,
    pub(super) tasks: &'a TaskDispatcher,
    /// The backup as this coordinator has last committed it.
    pub(super) backup: Backup,
    pub(super) metadata: ClusterMetadata,
    pub(super) unfenced: Unfenced,
    /// The coverage of the backup and its ancestors, including `pending`.
    pub(super) coverage: Coverage,
    /// The results of tasks that are not committed yet.
    pub(super) pending: Index,
    /// The last manifest that this coordinator has seen, and when it was the newest.
    catalog: Manifest,
    catalog_at: Moment,
}

pub(super) fn removed() -> Error {
    Error::Refused(
        "the unfinished backup has been removed from the catalog: start a new one".into(),
    )
}

impl<'a> BackupWriter<'a> {
    pub(super) async fn load(
        claim: &'a Claim,
        tasks: &'a TaskDispatcher,
        catalog: Manifest,
        backup: Backup,
    ) -> Result<Self> {
        let repository = &tasks.repository;
        let read_at = claim.client.runtime().now();
        let index = repository.index(&chain(&catalog.backups, &backup)?).await?;
        Ok(Self {
            claim,
            tasks,
            metadata: repository.metadata(&backup).await?,
            unfenced: Unfenced::default(),
            coverage: Coverage::of(&index),
            pending: Index::default(),
            backup,
            catalog,
            catalog_at: read_at,
        })
    }

    pub(super) fn repository(&self) -> &'a Repository {
        &self.tasks.repository
    }

    /// Takes the result of a task.
    pub(super) fn add(&mut self, index: Index) {
        self.coverage.add(&index);
        self.pending.append(index);
    }

    /// Writes an index for the next commit, and adds its sizes to `next`.
    pub(super) async fn write_index(&self, next: &mut Backup, index: Index) -> Result<Vec<Object>> {
        let random = || self.claim.client.runtime().random();
        self.repository().add_index(next, index, &random).await
    }

    /// Writes the metadata for the next commit.
    pub(super) async fn write_metadata(&self, next: &mut Backup) -> Result<()> {
        let id = self.claim.client.runtime().random();
        let object = self.repository().put_record(next.id, id, &self.metadata);
        next.metadata = Some(object.await?);
        Ok(())
    }

    /// Replaces the backup's entry, unless another coordinator has changed it. Its windows would otherwise
    /// not match its indexes.
    pub(super) async fn commit(&mut self, mut next: Backup, garbage: Option<Object>) -> Result<()> {
        assert_eq!(next.id, self.backup.id, "a writer has one backup");
        assert!(next.ts >= self.backup.ts, "its timestamp never falls");
        assert!(
            next.complete || !self.backup.complete,
            "a complete backup stays complete"
        );
        let client = &self.claim.client;
        // Two timestamps bracket the wall time, so that a slow response is not taken for a step of
        // the clock.
        let before = Ts(client.timestamp().await?.version());
        let wall_ms = cluster_metadata(client).await?.wall_ms;
        let after = Ts(client.timestamp().await?.version());
        clock::observe(&mut next.clock, before, after, wall_ms);
        next.updated_ms = after.physical_ms();
        let replace = |catalog: &mut Manifest| {
            let entry = catalog.backups.iter_mut().find(|one| one.id == next.id);
            match entry.ok_or_else(removed)? {
                // An earlier round of this commit has succeeded.
                entry if *entry == next => return Ok(()),
                entry if *entry == self.backup => entry.clone_from(&next),
                _ => {
                    let reason = "another coordinator has added to the backup";
                    return Err(Error::Unavailable(reason.into()));
                }
            }
            catalog.backups.sort_by_key(|backup| backup.ts);
            // Objects become garbage in the same manifest that stops naming them.
            catalog.garbage.extend(garbage.map(|list| Garbage {
                list: Some(list),
                at_ms: next.updated_ms,
            }));
            Ok(())
        };
        let now = client.runtime().now();
        let known = self.catalog.clone();
        // Pruning deletes old manifests. After a long pause, the number that follows the known one
        // could be free again, and no reader would find a commit under it.
        let catalog = if now.since(self.catalog_at) < CATALOG_AGE_MAX {
            self.repository().commit_after(known, replace).await?
        } else {
            self.repository().commit(known.cluster_id, replace).await?
        };
        let windows = timeline::summary(&catalog.backups);
        self.claim.update(|job| job.windows = windows);
        self.backup = next;
        self.catalog = catalog;
        self.catalog_at = now;
        Ok(())
    }
}
