//! Commits a backup that was written without a cluster, from a store's data directory.

use super::Repository;
use super::coverage::{Coverage, spaces};
use crate::error::{Error, Result};
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Index, Piece};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

impl Repository {
    /// The backup id of a dump, which is the only backup in its repository.
    pub const DUMP_ID: u64 = 1;

    /// Creates the repository. A dump may be partial, so it must not become the newest of other backups.
    pub async fn begin_dump(&self, cluster_id: u64) -> Result<()> {
        self.initialize(cluster_id).await?;
        match self.catalog().await?.sequence {
            0 => Ok(()),
            _ => Err(Error::Refused(
                "the destination already holds backups: use a new directory or prefix".into(),
            )),
        }
    }

    /// Commits pieces that tile every space of `metadata`. `random` is the source of object ids.
    pub async fn commit_dump(
        &self,
        metadata: &ClusterMetadata,
        pieces: &[Piece],
        random: impl Fn() -> u64,
    ) -> Result<Backup> {
        let id = Self::DUMP_ID;
        let ts = pieces.first().map_or(0, |piece| piece.ts);
        let index = Index {
            pieces: pieces.to_vec(),
            ..Index::default()
        };
        let coverage = Coverage::of(&index);
        for space in spaces(metadata) {
            coverage.bases(space, &KeyRange::default(), Ts(ts))?;
        }
        let mut backup = Backup {
            id,
            ts,
            complete: true,
            updated_ms: Ts(ts).physical_ms(),
            metadata: Some(self.put_record(id, random(), metadata).await?),
            encrypted: self.encrypt.is_some(),
            recipients: self.recipients(),
            ..Backup::default()
        };
        backup.indexes = self.add_index(&mut backup, index, &random).await?;
        let cluster_id = self.catalog().await?.cluster_id;
        self.commit(cluster_id, |catalog| {
            if catalog.backups.is_empty() {
                catalog.backups.push(backup.clone());
            }
            if catalog.backups.contains(&backup) {
                Ok(())
            } else {
                Err(Error::Refused(
                    "another command has written to the destination".into(),
                ))
            }
        })
        .await?;
        Ok(backup)
    }
}
