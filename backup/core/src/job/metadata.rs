//! Reads the cluster's keyspaces, rules and settings.

use crate::error::{Error, Result};
use std::collections::BTreeSet;
use yadkv_client::Client;
use yadkv_proto::backuppb::{ClusterMetadata, Selection};
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::{GetMetadataRequest, GetMetadataResponse};

pub(super) async fn cluster_metadata(client: &Client) -> Result<GetMetadataResponse> {
    let request = |header| GetMetadataRequest { header }.into();
    Ok(client.admin().ask("cluster metadata", request).await?)
}

/// Reduces the metadata to the selected key spaces.
pub(super) fn select(
    mut metadata: ClusterMetadata,
    selection: &Selection,
) -> Result<ClusterMetadata> {
    metadata
        .keyspaces
        .retain(|keyspace| keyspace.state() != KeyspaceState::Tombstone);
    metadata.keyspaces.sort_by_key(|keyspace| keyspace.id);
    if selection.is_all() {
        return Ok(metadata);
    }
    metadata
        .keyspaces
        .retain(|keyspace| selection.keyspaces.contains(&keyspace.name));
    let is_unknown = |name: &&String| metadata.keyspaces.iter().all(|one| one.name != **name);
    if let Some(name) = selection.keyspaces.iter().find(is_unknown) {
        return Err(Error::Refused(format!("there is no keyspace {name:?}")));
    }
    if !selection.v1 {
        metadata.set_v1_owner(V1Owner::Nobody);
    }
    Ok(metadata)
}

/// Adds the keyspaces that a running backup has but the cluster has deleted, so that their earlier times
/// stay restorable. One whose name is in use again is renamed after its id.
pub(super) fn keep_deleted(metadata: &mut ClusterMetadata, earlier: &ClusterMetadata) {
    let ids = BTreeSet::from_iter(metadata.keyspaces.iter().map(|one| one.id));
    for mut keyspace in earlier
        .keyspaces
        .iter()
        .filter(|one| !ids.contains(&one.id))
        .cloned()
    {
        if metadata
            .keyspaces
            .iter()
            .any(|one| one.name == keyspace.name)
        {
            keyspace.name = format!("deleted-{}", keyspace.id);
        }
        metadata.keyspaces.push(keyspace);
    }
    metadata.keyspaces.sort_by_key(|keyspace| keyspace.id);
}
