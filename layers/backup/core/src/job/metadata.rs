//! Reads the cluster's keyspaces, rules, settings, access policy and fences.

use crate::error::{Error, Result};
use crate::repository::inventory::{KeySpace, alias};
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_client::{AdminClient, Client};
use yadkv_proto::access::RESERVED_FOR_ETCD;
use yadkv_proto::backuppb::{ClusterMetadata, Keyspace, Selection, Space};
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{GetMetadataRequest, GetMetadataResponse};

/// The time after its deletion for which a continuous backup has a keyspace. It covers the difference between the
/// clocks. The keyspace cannot change any more, and the stores remove its keys several times as late.
const DELETION_MARGIN: Duration = Duration::from_secs(2);

pub(super) async fn cluster_metadata(client: &Client) -> Result<GetMetadataResponse> {
    ask(&client.admin(), false).await
}

/// Includes the access policy if the backup is of the whole cluster. PD shows it only to an admin.
pub(super) async fn backup_metadata(
    client: &Client,
    selection: &Selection,
) -> Result<GetMetadataResponse> {
    ask(&client.admin(), selection.is_all()).await
}

async fn ask(admin: &AdminClient, with_policy: bool) -> Result<GetMetadataResponse> {
    let request = |header| {
        GetMetadataRequest {
            header,
            with_policy,
        }
        .into()
    };
    Ok(admin.ask("cluster metadata", request).await?)
}

/// Returns the key spaces that have a fence.
pub(super) fn fenced(found: &GetMetadataResponse) -> BTreeSet<KeySpace> {
    let keyspaces = found.fenced_keyspaces.iter().copied();
    let v1 = found.is_v1_fenced.then_some(KeySpace::V1);
    keyspaces.map(KeySpace::Keyspace).chain(v1).collect()
}

/// Reduces the metadata to the selected key spaces that exist.
pub(super) fn select(mut metadata: ClusterMetadata, selection: &Selection) -> ClusterMetadata {
    let tombstones = metadata
        .keyspaces
        .extract_if(.., |keyspace| keyspace.state() == KeyspaceState::Tombstone);
    metadata.deleted.extend(tombstones);
    for keyspaces in [&mut metadata.keyspaces, &mut metadata.deleted] {
        keyspaces.retain(|one| selection.is_all() || selection.keyspaces.contains(&one.name));
        keyspaces.sort_by_key(|keyspace| keyspace.id);
    }
    if !selection.is_all() && !selection.v1 {
        metadata.set_v1_owner(V1Owner::Nobody);
    }
    metadata
}

/// Checks that every selected keyspace exists.
pub async fn check_keyspaces(admin: &AdminClient, selection: &Selection) -> Result<()> {
    let metadata = select(
        ask(admin, false).await?.metadata.unwrap_or_default(),
        selection,
    );
    let is_unknown = |name: &&String| metadata.keyspaces.iter().all(|one| one.name != **name);
    match selection.keyspaces.iter().find(is_unknown) {
        Some(name) => Err(Error::Refused(format!("there is no keyspace {name:?}"))),
        None => Ok(()),
    }
}

/// Refuses to load rows beside or over the log of etcd fronts.
pub(super) async fn check_not_of_fronts(client: &Client, space: Space) -> Result<()> {
    let cluster = cluster_metadata(client).await?.metadata.unwrap_or_default();
    let mut keyspaces = cluster.keyspaces.iter();
    match keyspaces.find(|one| one.is_etcd && space.keyspace == Some(one.id)) {
        Some(Keyspace { name, .. }) => Err(Error::Refused(format!(
            "keyspace {name} {RESERVED_FOR_ETCD}"
        ))),
        None => Ok(()),
    }
}

/// Adds the keyspaces that a running backup has but the cluster has deleted, so that their earlier times
/// stay restorable. One whose name is in use again is renamed after its id. `now_ts` and `wall_ms` are one instant.
pub(super) fn keep_deleted(
    metadata: &mut ClusterMetadata,
    earlier: &ClusterMetadata,
    now_ts: Ts,
    wall_ms: u64,
) {
    let ids = BTreeSet::from_iter(metadata.keyspaces.iter().map(|one| one.id));
    let gone = earlier
        .keyspaces
        .iter()
        .filter(|one| !ids.contains(&one.id));
    for mut keyspace in gone.cloned() {
        // Windows are listed by name, so two keyspaces with the same one would hide each other.
        let is_taken = |name: &String| metadata.keyspaces.iter().any(|one| one.name == *name);
        if is_taken(&keyspace.name) {
            keyspace.name = alias(keyspace.id);
        }
        if is_taken(&keyspace.name) {
            // No keyspace can be created with this character.
            keyspace.name.push('~');
        }
        // This is computed only once, so that a later step of the clock cannot move it past the removal.
        let deleted = metadata.deleted.iter().find(|one| one.id == keyspace.id);
        if let Some(deleted) = deleted.filter(|_| keyspace.last_ts == 0) {
            let age = Duration::from_millis(wall_ms.saturating_sub(deleted.deleted_ms));
            keyspace.last_ts = now_ts.before(age).after(DELETION_MARGIN).0;
        }
        metadata.keyspaces.push(keyspace);
    }
    metadata.keyspaces.sort_by_key(|keyspace| keyspace.id);
}

/// Returns the selection that names some key spaces of a backup.
pub(super) fn selection_of(
    metadata: &ClusterMetadata,
    key_spaces: &BTreeSet<KeySpace>,
) -> Selection {
    let mut keyspaces = metadata.keyspaces.clone();
    keyspaces.retain(|one| key_spaces.contains(&KeySpace::Keyspace(one.id)));
    Selection {
        keyspaces: keyspaces.into_iter().map(|one| one.name).collect(),
        v1: key_spaces.contains(&KeySpace::V1) && metadata.v1_owner() != V1Owner::Nobody,
    }
}

/// Returns the names of the selected key spaces for messages.
pub(super) fn labels(selection: &Selection) -> Vec<String> {
    let keyspaces = selection.keyspaces.iter();
    let v1 = selection.v1.then(|| "API V1".to_owned());
    keyspaces
        .map(|name| format!("keyspace {name}"))
        .chain(v1)
        .collect()
}
