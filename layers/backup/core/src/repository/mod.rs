//! A repository: the backups of one cluster in one destination.
//!
//! | object | content |
//! |---|---|
//! | `repository.json` | the format and the cluster id |
//! | `manifests/SEQUENCE` | the [`catalog`] of backups |
//! | `head` | the newest sequence number, which reveals a lost manifest |
//! | `data/BACKUP/ID` | a backup's data files, indexes and cluster metadata |
//! | `data/BACKUP/ID.corrupt`, `data/BACKUP/ID.verified`, `damaged/BACKUP` | the [`marks`] of verifications |
//! | `pins/BACKUP-EXPIRY-ID` | an empty object that protects a backup during a restore ([`pins`]) |
//!
//! A **piece** has at most one data file. It is a **base**, which is the content of a key range at a
//! timestamp, or a file of [`changes`]. A manifest names each backup's indexes, and those name its pieces
//! and the intervals for which it has all changes. Every reference has the object's size and hash, and is
//! written only after the object is durable.
//!
//! [`coverage`] derives the restorable timestamps from the indexes, and [`state`] reads the keys at one
//! of them. Manifests repeat the result as windows, which the [`timeline`] lists with their wall times. The
//! [`inventory`] relates those windows to keyspaces rather than names, and a [`survey`] reduces them to the
//! times whose objects are all there.

pub mod catalog;
pub mod changes;
pub mod clock;
pub mod coverage;
mod dump;
mod index;
pub mod inventory;
pub mod marks;
pub mod partition;
pub mod pieces;
pub mod pins;
mod range_map;
pub mod state;
pub mod survey;
pub mod time_set;
pub mod timeline;

use crate::error::{Error, Result};
use crate::format::record::{self, RECORD_BYTES_MAX, Record};
use crate::storage::retry::Retries;
use crate::storage::{Decrypt, Encrypt, ObjectInfo, Storage};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Index, Object, Piece};

/// The folder of all backups' objects.
pub(crate) const DATA: &str = "data";

/// A handle to a repository. It is cheap to clone.
#[derive(Clone)]
pub struct Repository {
    pub storage: Arc<dyn Storage>,
    /// Encrypts new data files, if it is set.
    pub encrypt: Option<Arc<dyn Encrypt>>,
    pub decrypt: Option<Arc<dyn Decrypt>>,
}

pub(crate) fn folder(backup_id: u64) -> String {
    format!("{DATA}/{backup_id}")
}

/// Returns an object's name. It consists of numbers, so no reference can lead out of the repository.
pub fn object_name(object: &Object) -> String {
    format!("{}/{:016x}", folder(object.backup_id), object.id)
}

impl Repository {
    /// Returns a repository without encryption.
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        Self {
            storage,
            encrypt: None,
            decrypt: None,
        }
    }

    /// Returns a handle whose requests wait out the failures of the destination.
    pub fn retrying(&self, retries: &Arc<Retries>) -> Self {
        Self {
            storage: retries.wrap(self.storage.clone()),
            ..self.clone()
        }
    }

    /// Returns the hash of the keys for which new files are encrypted, or 0 if they are not.
    pub(crate) fn recipients(&self) -> u64 {
        self.encrypt.as_ref().map_or(0, |keys| keys.recipients())
    }

    /// Writes an object under a random `id`.
    pub(crate) async fn put_object(&self, backup_id: u64, id: u64, bytes: Bytes) -> Result<Object> {
        let object = reference(backup_id, id, &bytes);
        self.storage.put(&object_name(&object), bytes).await?;
        Ok(object)
    }

    /// Reads an object, and checks it against its reference.
    pub(crate) async fn get_object(&self, object: &Object, size_max: u64) -> Result<Bytes> {
        let name = object_name(object);
        if object.size > size_max {
            let reason = format!(
                "it is listed with {} bytes, above the limit of {size_max}",
                object.size
            );
            return Err(Error::corrupt(&name, reason));
        }
        let bytes = self.storage.get(&name, object.size).await?;
        let bytes = bytes.ok_or_else(|| Error::missing(&name))?;
        check_size(object, bytes.len() as u64)?;
        if xxh3_64(&bytes) == object.hash {
            Ok(bytes)
        } else {
            Err(Error::corrupt(&name, "it does not match its hash"))
        }
    }

    pub(crate) async fn put_record(
        &self,
        backup_id: u64,
        id: u64,
        record: &impl Record,
    ) -> Result<Object> {
        let bytes = record::encode(record);
        let bytes = bytes.map_err(|error| {
            Error::Refused(format!("cannot store the backup's metadata: {error}"))
        })?;
        self.put_object(backup_id, id, bytes).await
    }

    pub(crate) async fn get_record<R: Record>(&self, object: &Object) -> Result<R> {
        let bytes = self.get_object(object, RECORD_BYTES_MAX).await?;
        record::decode(bytes).map_err(|error| error.at(&object_name(object)))
    }

    /// Reads the keyspaces, rules and settings of a backup.
    pub async fn metadata(&self, backup: &Backup) -> Result<ClusterMetadata> {
        self.get_record(&backup.metadata.unwrap_or_default()).await
    }

    /// Returns an error for each data file that is missing, has the wrong size or is marked as corrupt.
    pub(crate) async fn check_sizes(&self, pieces: &[&Piece]) -> Result<Vec<Error>> {
        let mut sizes = Sizes::new(self);
        let mut errors = Vec::new();
        for file in pieces.iter().filter_map(|piece| piece.file) {
            errors.extend(sizes.problem(&file).await?);
        }
        Ok(errors)
    }

    /// Checks that the records of some backups can be read, and that their data files have the right size.
    pub(crate) async fn check_present(&self, backups: &[&Backup]) -> Result<()> {
        if let Some(last) = backups.last() {
            self.metadata(last).await?;
        }
        let index = self.index(backups).await?;
        let errors = self
            .check_sizes(&Vec::from_iter(index.all_pieces()))
            .await?;
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Deletes all objects of a backup, and returns their total size.
    pub(crate) async fn delete_backup(&self, backup_id: u64) -> Result<u64> {
        let folder = folder(backup_id);
        let mut bytes = 0;
        for object in self.storage.list(&folder).await?.objects {
            self.storage
                .delete(&format!("{folder}/{}", object.name))
                .await?;
            bytes += object.size;
        }
        self.storage.delete(&marks::damaged(backup_id)).await?;
        Ok(bytes)
    }
}

/// The sizes of a repository's objects. Each backup's folder is listed once, when it is first needed.
pub(crate) struct Sizes<'a> {
    repository: &'a Repository,
    folders: BTreeMap<u64, BTreeMap<String, ObjectInfo>>,
}

impl<'a> Sizes<'a> {
    pub(crate) fn new(repository: &'a Repository) -> Self {
        Self {
            repository,
            folders: BTreeMap::new(),
        }
    }

    /// Returns the corruption of an object that is missing, has the wrong size, or is marked as corrupt.
    pub(crate) async fn problem(&mut self, object: &Object) -> Result<Option<Error>> {
        let name = object_name(object);
        let listed = self.folder(object.backup_id).await?;
        let Some(found) = listed.get(&name) else {
            return Ok(Some(Error::missing(&name)));
        };
        // A file that was written after its mark has been put back from a copy.
        let mark = listed.get(&marks::corrupt(object));
        if mark.is_some_and(|mark| mark.modified_ms >= found.modified_ms) {
            return Ok(Some(Error::corrupt(&name, "a verification has found that")));
        }
        Ok(check_size(object, found.size).err())
    }

    pub(crate) async fn is_marked(&mut self, object: &Object) -> Result<bool> {
        Ok(self
            .folder(object.backup_id)
            .await?
            .contains_key(&marks::corrupt(object)))
    }

    /// Returns whether a verification has read all files of an index since they were written.
    pub(crate) async fn is_verified(&mut self, object: &Object, index: &Index) -> Result<bool> {
        let listed = self.folder(object.backup_id).await?;
        let Some(verified_ms) = listed
            .get(&marks::verified(object))
            .map(|mark| mark.modified_ms)
        else {
            return Ok(false);
        };
        for file in index.all_pieces().filter_map(|piece| piece.file) {
            let found = self.folder(file.backup_id).await?.get(&object_name(&file));
            let is_older = found.is_some_and(|found| found.modified_ms < verified_ms);
            if !is_older || self.problem(&file).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn folder(&mut self, backup_id: u64) -> Result<&BTreeMap<String, ObjectInfo>> {
        if let Entry::Vacant(entry) = self.folders.entry(backup_id) {
            let folder = folder(backup_id);
            let listed = self
                .repository
                .storage
                .list(&folder)
                .await?
                .objects
                .into_iter();
            entry.insert(
                listed
                    .map(|one| (format!("{folder}/{}", one.name), one))
                    .collect(),
            );
        }
        Ok(&self.folders[&backup_id])
    }
}

fn reference(backup_id: u64, id: u64, bytes: &[u8]) -> Object {
    Object {
        backup_id,
        id,
        size: bytes.len() as u64,
        hash: xxh3_64(bytes),
    }
}

fn check_size(object: &Object, size: u64) -> Result<()> {
    if size == object.size {
        return Ok(());
    }
    let reason = format!("it has {size} bytes instead of {}", object.size);
    Err(Error::corrupt(&object_name(object), reason))
}
