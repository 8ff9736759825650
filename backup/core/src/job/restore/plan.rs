//! The plan of a restore: which pieces go into which keyspace.

use super::choose::Point;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::load::{Target, v1_conflict};
use crate::job::metadata::{cluster_metadata, select};
use crate::repository::Repository;
use crate::repository::coverage::v1_space;
use crate::repository::state::{Contents, pieces};
use crate::repository::timeline;
use std::sync::Arc;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Keyspace, Piece, RestoreSpec, Space, State};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::V1Owner;

pub(super) struct Plan {
    /// The timestamp whose state is restored.
    pub(super) ts: u64,
    /// The backup's metadata, reduced to the key spaces that are restored.
    pub(super) metadata: ClusterMetadata,
    pub(super) range: KeyRange,
    /// The API V1 space and its pieces.
    v1: Option<(Space, Arc<State>)>,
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
    states: [Arc<State>; 2],
}

impl Plan {
    pub(super) async fn new(
        claim: &Claim,
        repository: &Repository,
        spec: &RestoreSpec,
        point: Point,
    ) -> Result<Self> {
        let (backup, ts) = (&point.backup, point.ts);
        let range = check_spec(spec)?;
        let selection = spec.selection.clone().unwrap_or_default();
        let metadata = select(repository.metadata(backup).await?, &selection);
        let mut metadata =
            metadata.map_err(|error| Error::Refused(format!("backup {}: {error}", backup.id)))?;
        if selection.is_all() {
            leave_out_later(claim, backup, ts, &mut metadata);
        }
        let chain = Vec::from_iter(point.ancestors.iter().chain([backup]));
        let contents = Contents::new(repository.index(&chain).await?);
        let state = |space| contents.state(space, &range, ts).map(Arc::new);
        let cluster = cluster_metadata(&claim.client)
            .await?
            .metadata
            .unwrap_or_default();
        let v1 =
            v1_space(metadata.v1_owner()).map(|space| state(space).map(|state| (space, state)));
        if v1.is_none() && selection.v1 {
            return Err(Error::Refused(format!(
                "backup {} has no API V1 keys",
                backup.id
            )));
        }
        let mut v1 = v1.transpose()?;
        if ![V1Owner::Nobody, metadata.v1_owner()].contains(&cluster.v1_owner())
            && v1
                .take()
                .is_some_and(|(_, state)| pieces(&state).any(|piece| piece.rows > 0))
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
                states: [state(space(false))?, state(space(true))?],
            });
        }
        Ok(Self {
            ts,
            metadata,
            range,
            v1,
            keyspaces,
        })
    }

    /// Returns the targets in the keyspaces that exist, each with the pieces of its space.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Target, &Arc<State>)> {
        let v1 = self
            .v1
            .iter()
            .map(|(space, state)| ("API V1".to_owned(), *space, state));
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
                    &keyspace.states[usize::from(txn)],
                )
            })
        });
        v1.chain(v2).flat_map(|(name, space, state)| {
            Target::new(&name, space, &self.range)
                .into_iter()
                .map(move |target| (target, state))
        })
    }

    /// Returns all pieces that the restore reads.
    pub(super) fn pieces(&self) -> Vec<&Piece> {
        self.states().flat_map(|state| pieces(state)).collect()
    }

    /// Returns a lower bound of the bytes that a keyspace of this cluster gets.
    pub(super) fn least_bytes(&self, keyspace: u32) -> u64 {
        // A range or a later deletion can leave out any part of a piece.
        if self.range != KeyRange::default() {
            return 0;
        }
        let own = self.keyspaces.iter().filter(|one| one.id == Some(keyspace));
        let states = own
            .flat_map(|one| &one.states)
            .filter(|state| state.change_files.is_empty());
        states
            .flat_map(|state| pieces(state))
            .fold(0, |sum, piece| piece.bytes.saturating_add(sum))
    }

    fn states(&self) -> impl Iterator<Item = &Arc<State>> {
        let v2 = self.keyspaces.iter().flat_map(|keyspace| &keyspace.states);
        self.v1.iter().map(|(_, state)| state).chain(v2)
    }

    /// Returns one line for each key space.
    pub(super) fn describe(&self) -> Vec<String> {
        let rows =
            |state: &State| pieces(state).fold(0, |sum, piece| piece.rows.saturating_add(sum));
        let has_changes = self.states().any(|state| !state.change_files.is_empty());
        let most = match self.range == KeyRange::default() && !has_changes {
            true => "",
            false => "at most ",
        };
        let v1 = self.v1.iter().map(|(space, state)| {
            let kind = if space.txn { "transactional" } else { "raw" };
            format!(
                "would restore {most}{} {kind} keys into API V1",
                rows(state)
            )
        });
        let v2 = self.keyspaces.iter().map(|KeyspacePlan { name, id, states: [raw, txn], .. }| {
            let new = if id.is_none() { "the new " } else { "" };
            let (raw, txn) = (rows(raw), rows(txn));
            format!("would restore {most}{raw} raw and {txn} transactional keys into {new}keyspace {name}")
        });
        v1.chain(v2).collect()
    }
}

/// Removes the key spaces that the backup has only from a later timestamp on.
fn leave_out_later(claim: &Claim, backup: &Backup, ts: u64, metadata: &mut ClusterMetadata) {
    let windows = timeline::decode(&backup.windows);
    let is_covered = |name: Option<&String>| {
        let is_covered = backup.windows.is_empty()
            || windows
                .get(&name.cloned())
                .is_some_and(|set| set.around(ts).is_some());
        if !is_covered {
            let name = name.map_or("API V1".into(), |name| format!("keyspace {name}"));
            claim.note(format!(
                "{name} is not restored, because the backup had not included it by then"
            ));
        }
        is_covered
    };
    metadata.keyspaces.retain(|one| is_covered(Some(&one.name)));
    if metadata.v1_owner() != V1Owner::Nobody && !is_covered(None) {
        metadata.set_v1_owner(V1Owner::Nobody);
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
