//! The empty objects with which a verification records its findings.
//!
//! | mark | meaning |
//! |---|---|
//! | `data/BACKUP/ID.corrupt` | This data file is corrupt, unless it was written after the mark. |
//! | `data/BACKUP/ID.verified` | The data files of this index were intact when the mark was written. |
//! | `damaged/BACKUP` | The last verification of this backup has found a problem. |
//!
//! A destination may be read-only or full, so no work waits for a mark or fails without one.

use super::catalog::chain;
use super::{Repository, object_name};
use crate::error::Result;
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_proto::backuppb::{Backup, Object};

const DAMAGED: &str = "damaged";

pub(crate) fn corrupt(file: &Object) -> String {
    object_name(file) + ".corrupt"
}

pub(crate) fn verified(index: &Object) -> String {
    object_name(index) + ".verified"
}

pub(crate) fn damaged(backup_id: u64) -> String {
    format!("{DAMAGED}/{backup_id}")
}

impl Repository {
    /// Writes or deletes a mark, and returns whether that has succeeded.
    pub(crate) async fn set_mark(&self, name: &str, is_set: bool) -> bool {
        let storage = self.storage.without_retries().unwrap_or(&*self.storage);
        let changed = if is_set {
            storage.put(name, Bytes::new()).await
        } else {
            storage.delete(name).await
        };
        if let Err(error) = &changed {
            tracing::info!(name, %error, "cannot record the result of a verification");
        }
        changed.is_ok()
    }

    /// Returns the backups that have the mark of damage.
    pub(crate) async fn damaged_backups(&self) -> Result<BTreeSet<u64>> {
        let marks = self.storage.list(DAMAGED).await?.objects.into_iter();
        Ok(marks.filter_map(|mark| mark.name.parse().ok()).collect())
    }

    /// Sets [`Backup::damaged`] in the backups of a catalog.
    pub async fn show_damage(&self, backups: &mut [Backup]) -> Result<()> {
        let marked = self.damaged_backups().await?;
        if marked.is_empty() {
            return Ok(());
        }
        for position in 0..backups.len() {
            let own = &backups[position];
            let lineage = chain(backups, own).unwrap_or_else(|_| vec![own]);
            let damaged = lineage.iter().any(|one| marked.contains(&one.id));
            backups[position].damaged = damaged;
        }
        Ok(())
    }
}
