//! The plan of a restore: which pieces go into which keyspace.

use super::select::{Selected, Source};
use crate::error::{Error, Result};
use crate::job::claim::{Claim, listing};
use crate::job::ingest::{Target, v1_conflict};
use crate::job::metadata::cluster_metadata;
use crate::repository::inventory::KeySpace;
use crate::repository::state::pieces;
use std::sync::Arc;
use yadkv_proto::backuppb::{ClusterMetadata, Keyspace, Piece, RestoreSpec, Space, State};
use yadkv_proto::key::KeyRange;
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::limits::check_keyspace_name;
use yadkv_proto::storagepb::V1Owner;

pub(super) struct Plan {
    /// The settings and the rules to restore.
    pub(super) metadata: ClusterMetadata,
    pub(super) range: KeyRange,
    v1: Option<V1Plan>,
    pub(super) keyspaces: Vec<KeyspacePlan>,
}

/// The API V1 space and its pieces.
struct V1Plan {
    space: Space,
    state: Arc<State>,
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
    pub(super) async fn new(claim: &Claim, spec: &RestoreSpec, selected: Selected) -> Result<Self> {
        let cluster = cluster_metadata(&claim.client)
            .await?
            .metadata
            .unwrap_or_default();
        let mut plan = Self {
            metadata: ClusterMetadata::clone(&selected.metadata),
            range: spec.range.clone().unwrap_or_default().into(),
            v1: None,
            keyspaces: Vec::new(),
        };
        for source in &selected.sources {
            match source.wanted.key_space {
                KeySpace::V1 => plan.add_v1(source, cluster.v1_owner())?,
                KeySpace::Keyspace(id) => plan.add_keyspace(source, id, spec, &cluster)?,
            }
        }
        // In another cluster the ids differ anyway, and so do they once this job has created a keyspace.
        if selected.cluster_id == claim.client.cluster_id()
            && spec.into.is_empty()
            && claim.job().fenced.is_empty()
        {
            let is_other = |one: &&KeyspacePlan| one.id.is_some_and(|id| id != one.source.id);
            let names = plan.keyspaces.iter().filter(is_other);
            let text = "warning: these get the keys of an earlier keyspace of the same name";
            claim.note_all(listing(
                text,
                names.map(|one| format!("keyspace {}", one.name)),
            ));
        }
        Ok(plan)
    }

    fn state(&self, source: &Source, space: Space) -> Result<Arc<State>> {
        let state = source
            .found
            .contents
            .state(space, &self.range, source.wanted.ts)?;
        Ok(Arc::new(state))
    }

    fn add_v1(&mut self, source: &Source, owner: V1Owner) -> Result<()> {
        for space in KeySpace::V1.spaces(&source.found.metadata) {
            let state = self.state(source, space)?;
            if owner == V1Owner::Nobody || owner == source.found.metadata.v1_owner() {
                self.v1 = Some(V1Plan { space, state });
            } else if pieces(&state).any(|piece| piece.rows > 0) {
                // The owner of the API V1 key space never changes. That matters only if there are
                // rows.
                return Err(v1_conflict(owner));
            }
        }
        Ok(())
    }

    fn add_keyspace(
        &mut self,
        source: &Source,
        id: u32,
        spec: &RestoreSpec,
        cluster: &ClusterMetadata,
    ) -> Result<()> {
        let metadata = &source.found.metadata;
        let known = metadata.keyspaces.iter().find(|one| one.id == id);
        let mut keyspace = known.cloned().unwrap_or_default();
        if source.is_deleted {
            // It was disabled only in order to be deleted.
            keyspace.set_state(KeyspaceState::Enabled);
        }
        // Its rules may be newer or older than those of the other key spaces.
        for rule in &metadata.rules {
            let range = KeyRange::new(rule.start_key.clone(), rule.end_key.clone());
            let spaces = source.wanted.key_space.spaces(metadata);
            let is_own = spaces
                .iter()
                .any(|space| space.routing_range().covers(&range));
            if is_own
                && self
                    .metadata
                    .rules
                    .iter()
                    .all(|other| other.name != rule.name)
            {
                self.metadata.rules.push(rule.clone());
            }
        }
        let name = if spec.into.is_empty() {
            &source.wanted.name
        } else {
            &spec.into
        };
        let existing = cluster.keyspaces.iter().find(|one| one.name == *name);
        let is_etcd = keyspace.is_etcd || existing.is_some_and(|one| one.is_etcd);
        if is_etcd && self.range != KeyRange::default() {
            return Err(Error::Refused(format!(
                "a key range has no meaning in the log of etcd fronts, whose rows are not named after etcd's keys: \
                 restore keyspace {} whole, with --into to keep the live one",
                source.wanted.name
            )));
        }
        let state = |txn| {
            let keyspace = Some(id);
            self.state(source, Space { keyspace, txn })
        };
        let states = [state(false)?, state(true)?];
        self.keyspaces.push(KeyspacePlan {
            source: keyspace,
            name: name.clone(),
            id: existing.map(|one| one.id),
            states,
        });
        Ok(())
    }

    /// Returns the targets in the keyspaces that exist, each with the pieces of its space.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Target, &Arc<State>)> {
        let v1 = self
            .v1
            .iter()
            .map(|V1Plan { space, state }| ("API V1".to_owned(), *space, state));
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

    pub(super) fn has_v1(&self) -> bool {
        self.v1.is_some()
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

    pub(super) fn states(&self) -> impl Iterator<Item = &Arc<State>> {
        let v2 = self.keyspaces.iter().flat_map(|keyspace| &keyspace.states);
        self.v1.iter().map(|v1| &v1.state).chain(v2)
    }

    /// Returns the states with the names of their key spaces.
    pub(super) fn labelled_states(&self) -> impl Iterator<Item = (String, &Arc<State>)> {
        let v1 = self.v1.iter().map(|v1| ("API V1".to_owned(), &v1.state));
        let v2 = self.keyspaces.iter().flat_map(|keyspace| {
            let states = keyspace.states.iter();
            states.map(|state| (format!("keyspace {}", keyspace.name), state))
        });
        v1.chain(v2)
    }

    /// Returns one line for each key space.
    pub(super) fn describe(&self) -> Vec<String> {
        let rows =
            |state: &State| pieces(state).fold(0, |sum, piece| piece.rows.saturating_add(sum));
        let has_changes = self.states().any(|state| !state.change_files.is_empty());
        let most = if self.range == KeyRange::default() && !has_changes {
            ""
        } else {
            "at most "
        };
        let v1 = self.v1.iter().map(|V1Plan { space, state }| {
            let kind = if space.txn { "transactional" } else { "raw" };
            format!(
                "would restore {most}{} {kind} keys into API V1",
                rows(state)
            )
        });
        let v2 = self.keyspaces.iter().map(|KeyspacePlan { name, id, states: [raw, txn], .. }| {
            let new = if id.is_none() { "the new " } else { "" };
            let raw = rows(raw);
let txn = rows(txn);
            format!("would restore {most}{raw} raw and {txn} transactional keys into {new}keyspace {name}")
        });
        v1.chain(v2).collect()
    }
}

/// Refuses options that contradict each other.
pub(super) fn check_spec(spec: &RestoreSpec) -> Result<()> {
    if !spec.into.is_empty() {
        check_keyspace_name(&spec.into).map_err(Error::Refused)?;
    }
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
        return Ok(());
    };
    Err(Error::Refused(reason.into()))
}
