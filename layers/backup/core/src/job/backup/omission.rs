//! The key spaces that a backup leaves out.
//!
//! A fenced key space cannot be read, and a migration or a failed restore keeps its fence for days. A backup waits
//! only briefly, and then goes on without it. The others would otherwise have no backup, and GC would stand still.
//! It still copies the unfenced parts of such a keyspace, such as its transactional keys during an import of raw ones. No
//! window lists them, so they are restored only on request, and pruning never prefers them to a whole backup.
//!
//! A keyspace that is deleted during a backup is left out too, because the stores remove its keys meanwhile.

use crate::error::{Error, Result};
use crate::job::claim::{Claim, listing};
use crate::job::metadata::{fenced, labels};
use crate::repository::coverage::spaces;
use crate::repository::inventory::KeySpace;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Selection, Space};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::GetMetadataResponse;

/// The times at which a coordinator has first seen the current fences.
#[derive(Default)]
pub(super) struct Fences(BTreeMap<KeySpace, Moment>);

impl Fences {
    /// Returns the key spaces that have been fenced for at least `wait`.
    pub(super) fn lasting(
        &mut self,
        found: &GetMetadataResponse,
        now: Moment,
        wait: Duration,
    ) -> BTreeSet<KeySpace> {
        let fenced = fenced(found);
        self.0.retain(|key_space, _| fenced.contains(key_space));
        let mut lasting = BTreeSet::new();
        for key_space in fenced {
            if now.since(*self.0.entry(key_space).or_insert(now)) >= wait {
                lasting.insert(key_space);
            }
        }
        lasting
    }
}

/// The parts of the omitted keyspaces that can be read.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Unfenced(pub(super) Vec<(Space, KeyRange)>);

impl Unfenced {
    /// Takes away what has been fenced or deleted since.
    fn reduce(&mut self, found: &GetMetadataResponse) {
        let existing = found.metadata.iter().flat_map(|now| &now.keyspaces);
        let existing = BTreeSet::from_iter(existing.map(|keyspace| keyspace.id));
        for (space, range) in std::mem::take(&mut self.0) {
            if !space.keyspace.is_some_and(|id| existing.contains(&id)) {
                continue;
            }
            let own = found
                .fenced_ranges
                .iter()
                .filter(|one| one.space == Some(space));
            let fenced = RangeSet::from_iter(
                own.map(|one| KeyRange::from(one.range.clone().unwrap_or_default())),
            );
            let gaps = fenced.gaps(&range).into_iter();
            self.0.extend(gaps.map(|gap| (space, gap)));
        }
    }
}

/// Takes the `fenced` key spaces and the deleted ones out of a backup's metadata. Returns whether there were any.
pub(super) fn leave_out(
    claim: &Claim,
    metadata: &mut ClusterMetadata,
    unfenced: &mut Unfenced,
    found: &GetMetadataResponse,
    fenced: &BTreeSet<KeySpace>,
) -> Result<bool> {
    let before = spaces(metadata).len();
    let unfenced_before = unfenced.clone();
    for deleted in found.metadata.iter().flat_map(|now| &now.deleted) {
        if let Some(position) = metadata
            .keyspaces
            .iter()
            .position(|one| one.id == deleted.id)
        {
            metadata.keyspaces.remove(position);
            metadata.deleted.push(deleted.clone());
            let name = &deleted.name;
            claim.warn(format!(
                "keyspace {name} is left out, because it was deleted during the backup"
            ));
        }
    }
    let is_fenced = |id| fenced.contains(&KeySpace::Keyspace(id));
    for keyspace in metadata.keyspaces.extract_if(.., |one| is_fenced(one.id)) {
        let whole = |txn| {
            let keyspace = Some(keyspace.id);
            (Space { keyspace, txn }, KeyRange::default())
        };
        unfenced.0.extend([false, true].map(whole));
        metadata.omitted.push(keyspace);
    }
    unfenced.reduce(found);
    if fenced.contains(&KeySpace::V1) && metadata.v1_owner() != V1Owner::Nobody {
        metadata.set_v1_owner(V1Owner::Nobody);
        metadata.omits_v1 = true;
    }
    let after = spaces(metadata).len();
    let has_shrunk = after < before || *unfenced != unfenced_before;
    if has_shrunk && after == 0 && unfenced.0.is_empty() {
        return Err(Error::Refused(
            "every key space of the backup is fenced or deleted: see `yadkv backup status` for the job that fences it"
                .into(),
        ));
    }
    Ok(has_shrunk)
}

/// Returns the fenced key spaces that a backup with this metadata lacks.
pub(super) fn omitted(metadata: &ClusterMetadata) -> Option<Selection> {
    let selection = Selection {
        keyspaces: Vec::from_iter(metadata.omitted.iter().map(|one| one.name.clone())),
        v1: metadata.omits_v1,
    };
    (!selection.is_all()).then_some(selection)
}

/// Records the omissions of a complete backup in its job, for the operator and for the alert.
pub(super) fn report(claim: &Claim, backup: &Backup) {
    let names = backup.omitted.as_ref().map(labels).unwrap_or_default();
    claim.update(|job| job.omitted = names.len() as u32);
    let text = if backup.continuous {
        "warning: these are not backed up while a restore, import or migration fences them"
    } else {
        "warning: these are not wholly in the backup, because a restore, import or migration has fenced them"
    };
    for line in listing(text, names) {
        claim.warn(line);
    }
}
