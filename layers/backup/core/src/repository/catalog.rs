//! The catalog of backups, which is the newest manifest.
//!
//! A writer commits by creating the manifest with the next sequence number. The object store lets only
//! one such creation succeed, and the loser starts again from the winner's manifest. Each manifest is
//! complete, so an older one still describes the older backups if the newest is lost.
//!
//! ```text
//! a backup                            pruning
//! reads manifest 7                    reads manifest 7
//! creates 8, with a new entry
//!                                     cannot create 8
//! reads 8, finds its entry: done      reads 8, and decides again
//!                                     creates 9, with both changes
//! ```
//!
//! The head is written after its manifest, so it may lag but never leads. A head without its manifest
//! therefore proves a loss.

use super::Repository;
use crate::error::{Error, Result};
use crate::format::record::{self, RECORD_BYTES_MAX};
use crate::format::{FORMAT, FormatError};
use crate::planted::{self, Planted};
use bytes::Bytes;
use serde::Deserialize;
use yadkv_proto::backuppb::{Backup, Manifest};

const HEADER: &str = "repository.json";
const HEAD: &str = "head";
pub(crate) const MANIFESTS: &str = "manifests";
/// The size limit of the header and the head.
const SMALL_BYTES_MAX: u64 = 4096;
/// The number of rounds after which a commit gives way to the other writers.
const COMMIT_ROUNDS_MAX: u32 = 16;

#[derive(Deserialize)]
struct Header {
    format: u32,
    /// A string, because JSON tools round large numbers.
    cluster_id: String,
}

fn header(format: u32, cluster_id: u64) -> Bytes {
    format!("{{\"format\":{format},\"cluster_id\":\"{cluster_id}\"}}\n").into()
}

pub(crate) fn manifest_name(sequence: u64) -> String {
    format!("{MANIFESTS}/{sequence:020}")
}

impl Repository {
    /// Creates the repository unless it exists, and checks that this cluster can commit to it.
    pub(crate) async fn initialize(&self, cluster_id: u64) -> Result<()> {
        let create = || self.storage.create(HEADER, header(FORMAT, cluster_id));
        if self.storage.get(HEADER, SMALL_BYTES_MAX).await?.is_none() {
            create().await?;
        }
        check_owner(self.read_header().await.map_err(advise_repair)?, cluster_id)?;
        // The header exists by now, so a destination that honours the condition refuses this.
        if create().await? {
            Err(Error::Refused(
                "the destination ignores conditional writes (If-None-Match), so concurrent jobs \
                 could corrupt it: use another one"
                    .into(),
            ))
        } else {
            Ok(())
        }
    }

    /// Returns the catalog. It fails if there is any doubt that this is the newest manifest.
    pub async fn catalog(&self) -> Result<Manifest> {
        self.read_catalog().await.map_err(advise_repair)
    }

    /// As [`Self::catalog`], but a corruption comes without advice.
    pub(crate) async fn read_catalog(&self) -> Result<Manifest> {
        let head = self.read_head().await;
        let manifest = self.newest(*head.as_ref().unwrap_or(&0)).await?;
        // A repository without a commit may have no head. In any other, a lost manifest could go
        // unnoticed without it.
        match manifest.sequence {
            0 => Ok(manifest),
            _ => head.map(|_| manifest),
        }
    }

    /// Returns the newest manifest that can be read. Later ones may be lost.
    pub(crate) async fn salvage_catalog(&self) -> Result<Manifest> {
        for sequence in self.sequences().await?.into_iter().rev() {
            match self.read_manifest(sequence).await {
                Err(Error::Corrupt(problem)) => {
                    tracing::warn!(problem, "trying an earlier manifest")
                }
                read => return read,
            }
        }
        self.read_catalog().await
    }

    /// Returns whether the manifests after an intact one are absent, although the head names them. That is the
    /// state of a copy which was made while the repository was in use.
    pub(crate) async fn ends_early(&self, manifest: &Manifest) -> Result<bool> {
        let head = self.intact_head().await?;
        let is_last = self.sequences().await?.last() == Some(&manifest.sequence);
        Ok(is_last && head.is_some_and(|head| head > manifest.sequence))
    }

    /// Makes a manifest the newest one, after all that exist or have existed, and rewrites the header and the head.
    pub(crate) async fn reinstate(&self, mut manifest: Manifest) -> Result<()> {
        match self.read_header().await {
            Ok(cluster_id) if cluster_id == manifest.cluster_id => {}
            Ok(_) | Err(Error::Corrupt(_)) => {
                let bytes = header(FORMAT, manifest.cluster_id);
                self.storage.put(HEADER, bytes).await?;
            }
            Err(error) => return Err(error),
        }
        let listed = self.sequences().await?.pop().unwrap_or(0);
        // Readers take the highest number, so the repair must outrank every damaged or lost one.
        manifest.sequence = listed.max(self.intact_head().await?.unwrap_or(0));
        if manifest.sequence >= u64::MAX - 1 {
            let name = manifest_name(manifest.sequence);
            return Err(Error::Refused(format!(
                "no manifest can follow {name}: delete that object and {HEAD}"
            )));
        }
        manifest.repaired_sequence = manifest.sequence + 1;
        let is_first = self.create_after(&mut manifest).await?;
        // The response to our own creation may have been lost.
        if !is_first && self.read_manifest(manifest.sequence).await? != manifest {
            let reason = "another job has changed the catalog meanwhile: try again";
            return Err(Error::Unavailable(reason.into()));
        }
        self.write_head(manifest.sequence).await
    }

    /// Applies `change` to the newest manifest and commits the result, which it returns.
    ///
    /// A commit ends when `change` finds nothing left to do, because the response to a successful
    /// creation can be lost. It must therefore recognise its own earlier effect.
    pub(crate) async fn commit(
        &self,
        cluster_id: u64,
        mut change: impl FnMut(&mut Manifest) -> Result<()>,
    ) -> Result<Manifest> {
        for _ in 0..COMMIT_ROUNDS_MAX {
            let head = self.intact_head().await?;
            let current = self.newest(head.unwrap_or(0)).await;
            let current = current.map_err(advise_repair)?;
            check_owner(current.cluster_id, cluster_id)?;
            if head != Some(current.sequence) {
                self.write_head(current.sequence).await?;
            }
            let mut next = current.clone();
            change(&mut next)?;
            assert_eq!(
                next.sequence, current.sequence,
                "only a commit numbers a manifest"
            );
            if next == current {
                return Ok(current);
            }
            // The result is not needed. The next round reads the winner, and ends if that has the
            // change.
            self.create_after(&mut next).await?;
        }
        Err(Error::Unavailable(
            "other jobs keep changing the catalog".into(),
        ))
    }

    /// As [`Self::commit`], but first tries to follow `known`, which saves listing the manifests. That one
    /// must have been the newest much less than a day ago, so that pruning cannot have deleted its successor.
    pub(crate) async fn commit_after(
        &self,
        mut known: Manifest,
        mut change: impl FnMut(&mut Manifest) -> Result<()>,
    ) -> Result<Manifest> {
        // A write alone would also succeed on the mount point of a file system that has gone.
        let name = manifest_name(known.sequence);
        if self.storage.get(&name, RECORD_BYTES_MAX).await?.is_none() {
            return Err(Error::Storage(format!(
                "{name} has disappeared from the destination"
            )));
        }
        // An error may only mean that `known` is stale. The full commit reports it if it persists.
        if change(&mut known).is_ok() && self.create_after(&mut known).await? {
            self.write_head(known.sequence).await?;
            return Ok(known);
        }
        self.commit(known.cluster_id, change).await
    }

    /// Gives a changed manifest the next sequence number. Returns whether it is the first with that number.
    async fn create_after(&self, next: &mut Manifest) -> Result<bool> {
        next.sequence += 1;
        let bytes = record::encode(next).map_err(|error| {
            Error::Refused(format!(
                "the catalog is full, because {error}: prune old backups"
            ))
        })?;
        let name = manifest_name(next.sequence);
        if planted::is(Planted::ManifestOverwritten) {
            self.storage.put(&name, bytes).await.map(|()| true)
        } else {
            self.storage.create(&name, bytes).await
        }
    }

    async fn write_head(&self, sequence: u64) -> Result<()> {
        let head = record::frame(&sequence.to_le_bytes());
        self.storage.put(HEAD, head).await
    }

    /// Returns the newest manifest, which must have at least the sequence number `head`.
    async fn newest(&self, head: u64) -> Result<Manifest> {
        // The listing alone would silently fall back to an older catalog if the newest one is lost.
        let sequence = self.sequences().await?.pop().unwrap_or(0).max(head);
        if sequence == 0 && self.storage.get(HEADER, SMALL_BYTES_MAX).await?.is_none() {
            let reason = "the destination holds no backup repository: check its path";
            return Err(Error::Refused(reason.into()));
        }
        let cluster_id = self.read_header().await?;
        let manifest = match sequence {
            0 => Manifest {
                cluster_id,
                first_sequence: 1,
                ..Manifest::default()
            },
            _ => self.read_manifest(sequence).await?,
        };
        if manifest.cluster_id == cluster_id {
            Ok(manifest)
        } else {
            Err(Error::corrupt(HEADER, "the manifests name another cluster"))
        }
    }

    /// Returns the sequence numbers of the existing manifests, in ascending order.
    pub(crate) async fn sequences(&self) -> Result<Vec<u64>> {
        let objects = self.storage.list(MANIFESTS).await?.objects;
        let mut sequences: Vec<u64> = objects
            .iter()
            .filter_map(|one| one.name.parse().ok())
            .collect();
        sequences.sort_unstable();
        Ok(sequences)
    }

    pub(crate) async fn read_manifest(&self, sequence: u64) -> Result<Manifest> {
        let name = manifest_name(sequence);
        let bytes = self.storage.get(&name, RECORD_BYTES_MAX).await?;
        let bytes = bytes.ok_or_else(|| Error::missing(&name))?;
        let manifest: Manifest = record::decode(bytes).map_err(|error| error.at(&name))?;
        if manifest.sequence == sequence && sequence < u64::MAX {
            Ok(manifest)
        } else {
            Err(Error::corrupt(&name, "it has another sequence number"))
        }
    }

    /// Returns the head, unless it is corrupt or missing. The listing of the manifests then stands in for it.
    async fn intact_head(&self) -> Result<Option<u64>> {
        match self.read_head().await {
            Err(Error::Corrupt(_)) => Ok(None),
            head => head.map(Some),
        }
    }

    async fn read_head(&self) -> Result<u64> {
        let bytes = self.storage.get(HEAD, SMALL_BYTES_MAX).await?;
        let body = record::unframe(bytes.ok_or_else(|| Error::missing(HEAD))?);
        let sequence = body.map_err(|error| error.at(HEAD))?[..].try_into();
        let sequence = sequence.map_err(|_| Error::corrupt(HEAD, "it has no sequence number"))?;
        Ok(u64::from_le_bytes(sequence))
    }

    /// Returns the cluster id.
    async fn read_header(&self) -> Result<u64> {
        let bytes = self.storage.get(HEADER, SMALL_BYTES_MAX).await?;
        let bytes = bytes.ok_or_else(|| Error::missing(HEADER))?;
        let parsed: Header =
            serde_json::from_slice(&bytes).map_err(|error| Error::corrupt(HEADER, error))?;
        if parsed.format > FORMAT {
            return Err(FormatError::TooNew(parsed.format).at(HEADER));
        }
        let cluster_id = parsed
            .cluster_id
            .parse()
            .ok()
            .filter(|id| header(parsed.format.max(1), *id) == bytes);
        cluster_id.ok_or_else(|| Error::corrupt(HEADER, "it has been changed"))
    }
}

/// Returns a backup and its ancestors, oldest first.
pub fn chain<'a>(backups: &'a [Backup], mut last: &'a Backup) -> Result<Vec<&'a Backup>> {
    let mut chain = vec![last];
    while last.parent != 0 {
        // Timestamps fall along the chain, so even a forged catalog has no cycle.
        let is_parent = |one: &&Backup| one.id == last.parent && one.complete && one.ts < last.ts;
        last = backups.iter().find(is_parent).ok_or_else(|| {
            let id = last.id;
            let parent = last.parent;
            Error::Corrupt(format!(
                "backup {id} continues backup {parent}, which is not in the catalog"
            ))
        })?;
        chain.push(last);
    }
    chain.reverse();
    Ok(chain)
}

/// Returns the backups that pruning has removed, and whose files it has not begun to delete.
pub fn removed(catalog: &Manifest) -> impl Iterator<Item = &Backup> {
    catalog
        .removals
        .iter()
        .filter_map(|one| one.backup.as_ref())
}

fn advise_repair(error: Error) -> Error {
    match error {
        Error::Corrupt(problem) => Error::Corrupt(format!(
            "{problem}: `yadkv backup repair --dry-run` shows what a repair of the catalog gives up"
        )),
        error => error,
    }
}

fn check_owner(owner: u64, cluster_id: u64) -> Result<()> {
    if owner == cluster_id || planted::is(Planted::ClusterUnchecked) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the destination holds the backups of cluster {owner}, but this is cluster {cluster_id}: \
         use another directory or prefix"
    )))
}
