//! A repository: the backups of one cluster in one destination.
//!
//! | object | content |
//! |---|---|
//! | `repository.json` | the format and the cluster id |
//! | `manifests/SEQUENCE` | the [`catalog`] of backups |
//! | `head` | the newest sequence number, which reveals a lost manifest |
//! | `data/BACKUP/ID` | a backup's data files, indexes and cluster metadata |
//! | `pins/BACKUP-EXPIRY-ID` | an empty object that protects a backup during a restore ([`pins`]) |
//!
//! A **piece** is the content of one key range, and has at most one data file. A manifest names each
//! backup's indexes, and those name its pieces. Every reference has the object's size and hash, and is
//! written only after the object is durable.

pub mod catalog;
pub mod coverage;
mod dump;
pub mod pieces;
pub mod pins;

use crate::error::{Error, Result};
use crate::format::record::{self, RECORD_BYTES_MAX, Record};
use crate::storage::{Decrypt, Encrypt, Storage};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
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
        match xxh3_64(&bytes) == object.hash {
            true => Ok(bytes),
            false => Err(Error::corrupt(&name, "it does not match its hash")),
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

    /// Writes an index under a random `id`, and adds it and its sizes to a backup's entry.
    pub(crate) async fn add_index(
        &self,
        backup: &mut Backup,
        id: u64,
        index: &Index,
    ) -> Result<()> {
        let sum = |of: fn(&Piece) -> u64| index.pieces.iter().map(of).sum::<u64>();
        backup
            .indexes
            .push(self.put_record(backup.id, id, index).await?);
        backup.rows += sum(|piece| piece.rows);
        backup.bytes += sum(|piece| piece.bytes);
        backup.stored_bytes += sum(|piece| piece.file.map_or(0, |file| file.size));
        Ok(())
    }

    pub(crate) async fn get_record<R: Record>(&self, object: &Object) -> Result<R> {
        let bytes = self.get_object(object, RECORD_BYTES_MAX).await?;
        record::decode(bytes).map_err(|error| error.at(&object_name(object)))
    }

    /// Reads the keyspaces, rules and settings of a backup.
    pub async fn metadata(&self, backup: &Backup) -> Result<ClusterMetadata> {
        self.get_record(&backup.metadata.unwrap_or_default()).await
    }

    /// Reads all indexes of a backup.
    pub async fn pieces(&self, backup: &Backup) -> Result<Vec<Piece>> {
        let (mut pieces, mut seen) = (Vec::new(), BTreeSet::new());
        for object in &backup.indexes {
            let index: Index = self.get_record(object).await?;
            // These checks keep the memory in proportion to the size of the repository.
            let is_whole =
                |piece: &Piece| piece.space.is_some() && piece.range.is_some() && piece.ts != 0;
            if !seen.insert(object.id) || !index.pieces.iter().all(is_whole) {
                let reason = "it is listed twice, or has an incomplete piece";
                return Err(Error::corrupt(&object_name(object), reason));
            }
            pieces.extend(index.pieces);
        }
        Ok(pieces)
    }

    /// Returns an error for each data file that is missing or has the wrong size.
    pub(crate) async fn check_sizes<'a>(
        &self,
        backup_id: u64,
        pieces: impl IntoIterator<Item = &'a Piece>,
    ) -> Result<Vec<Error>> {
        let folder = folder(backup_id);
        let listed = self.storage.list(&folder).await?.objects.into_iter();
        let sizes: BTreeMap<_, _> = listed
            .map(|one| (format!("{folder}/{}", one.name), one.size))
            .collect();
        let files = pieces.into_iter().filter_map(|piece| piece.file);
        let errors = files.filter_map(|file| match sizes.get(&object_name(&file)) {
            Some(size) => check_size(&file, *size).err(),
            None => Some(Error::missing(&object_name(&file))),
        });
        Ok(errors.collect())
    }

    /// Deletes all objects of a backup, and returns their total size.
    pub(crate) async fn delete_backup(&self, backup_id: u64) -> Result<u64> {
        let (folder, mut bytes) = (folder(backup_id), 0);
        for object in self.storage.list(&folder).await?.objects {
            self.storage
                .delete(&format!("{folder}/{}", object.name))
                .await?;
            bytes += object.size;
        }
        Ok(bytes)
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
