//! The plan of a restore: which pieces go into which keyspace.

use crate::error::{Error, Result};
use crate::job::backup::{cluster_metadata, select};
use crate::job::claim::Claim;
use crate::job::load::{Target, v1_conflict};
use crate::repository::Repository;
use crate::repository::coverage::{Coverage, v1_space};
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Keyspace, Piece, RestoreSpec, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::V1Owner;

pub(super) struct Plan {
    pub(super) backup: Backup,
    /// The backup's metadata, reduced to the key spaces that are restored.
    pub(super) metadata: ClusterMetadata,
    pub(super) range: KeyRange,
    /// The API V1 space and its pieces.
    v1: Option<(Space, Vec<Piece>)>,
    pub(super) keyspaces: Vec<KeyspacePlan>,
}

pub(super) struct KeyspacePlan {
    /// The keyspace in the backup.
    pub(super) source: Keyspace,
    /// Its name in this cluster.
    pub(super) name: String,
    /// Its id in this cluster, once it exists.
    pub(super) id: Option<u32>,
    /// The raw and the transactional pieces.
    pieces: [Vec<Piece>; 2],
}

impl Plan {
    pub(super) async fn new(
        claim: &Claim,
        repository: &Repository,
        spec: &RestoreSpec,
        backup: Backup,
    ) -> Result<Self> {
        let range = check_spec(spec)?;
        let selection = spec.selection.clone().unwrap_or_default();
        let metadata = select(repository.metadata(&backup).await?, &selection);
        let metadata =
            metadata.map_err(|error| Error::Refused(format!("backup {}: {error}", backup.id)))?;
        let coverage = Coverage::new(repository.pieces(&backup).await?);
        let pieces = |space| -> Result<Vec<Piece>> {
            Ok(coverage
                .tiling(space, &range)?
                .into_iter()
                .cloned()
                .collect())
        };
        let cluster = cluster_metadata(&claim.client)
            .await?
            .metadata
            .unwrap_or_default();
        let mut v1 = match v1_space(metadata.v1_owner()) {
            Some(space) => Some((space, pieces(space)?)),
            None if selection.v1 => {
                return Err(Error::Refused(format!(
                    "backup {} has no API V1 keys",
                    backup.id
                )));
            }
            None => None,
        };
        if ![V1Owner::Nobody, metadata.v1_owner()].contains(&cluster.v1_owner())
            && v1
                .take()
                .is_some_and(|(_, pieces)| pieces.iter().any(|piece| piece.rows > 0))
        {
            return Err(v1_conflict(cluster.v1_owner()));
        }
        let mut keyspaces = Vec::new();
        for source in &metadata.keyspaces {
            let name = if spec.into.is_empty() {
                &source.name
            } else {
                &spec.into
            };
            let space = |txn| Space {
                keyspace: Some(source.id),
                txn,
            };
            keyspaces.push(KeyspacePlan {
                source: source.clone(),
                name: name.clone(),
                id: cluster
                    .keyspaces
                    .iter()
                    .find(|one| one.name == *name)
                    .map(|one| one.id),
                pieces: [pieces(space(false))?, pieces(space(true))?],
            });
        }
        Ok(Self {
            backup,
            metadata,
            range,
            v1,
            keyspaces,
        })
    }

    /// Returns the targets in the keyspaces that exist, each with the pieces of its space.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Target, &[Piece])> {
        let v1 = self
            .v1
            .iter()
            .map(|(space, pieces)| ("API V1".to_owned(), *space, pieces));
        let existing = self
            .keyspaces
            .iter()
            .filter(|keyspace| keyspace.id.is_some());
        let v2 = existing.flat_map(|keyspace| {
            [false, true].map(|txn| {
                let space = Space {
                    keyspace: keyspace.id,
                    txn,
                };
                (
                    format!("keyspace {}", keyspace.name),
                    space,
                    &keyspace.pieces[usize::from(txn)],
                )
            })
        });
        v1.chain(v2).flat_map(|(name, space, pieces)| {
            Target::new(&name, space, &self.range)
                .into_iter()
                .map(|target| (target, &pieces[..]))
        })
    }

    /// Returns all pieces that the restore reads.
    pub(super) fn pieces(&self) -> Vec<&Piece> {
        let v1 = self.v1.iter().flat_map(|(_, pieces)| pieces);
        let v2 = self
            .keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.pieces.iter().flatten());
        v1.chain(v2).collect()
    }

    /// Returns one line for each key space.
    pub(super) fn describe(&self) -> Vec<String> {
        let rows = |pieces: &[Piece]| {
            pieces
                .iter()
                .fold(0, |sum, piece| piece.rows.saturating_add(sum))
        };
        let most = if self.range == KeyRange::default() {
            ""
        } else {
            "at most "
        };
        let v1 = self.v1.iter().map(|(space, pieces)| {
            let kind = if space.txn { "transactional" } else { "raw" };
            format!(
                "would restore {most}{} {kind} keys into API V1",
                rows(pieces)
            )
        });
        let v2 = self.keyspaces.iter().map(|KeyspacePlan { name, id, pieces: [raw, txn], .. }| {
            let new = if id.is_none() { "the new " } else { "" };
            let (raw, txn) = (rows(raw), rows(txn));
            format!("would restore {most}{raw} raw and {txn} transactional keys into {new}keyspace {name}")
        });
        v1.chain(v2).collect()
    }
}

/// Returns the range to restore.
fn check_spec(spec: &RestoreSpec) -> Result<KeyRange> {
    let range = KeyRange::from(spec.range.clone().unwrap_or_default());
    let selection = spec.selection.clone().unwrap_or_default();
    let is_single = selection.keyspaces.len() + usize::from(selection.v1) == 1;
    let reason = if !spec.into.is_empty() && (!is_single || selection.v1) {
        "another name needs exactly one keyspace"
    } else if range != KeyRange::default() && !is_single {
        "a key range needs exactly one keyspace, or API V1"
    } else if range.is_empty() {
        "the key range is empty: its start must be below its end"
    } else {
        return Ok(range);
    };
    Err(Error::Refused(reason.into()))
}
