//! Creates the keyspaces that a restore needs. They get this cluster's next ids.

use super::plan::Plan;
use crate::error::{Error, Result};
use crate::job::metadata::cluster_metadata;
use yadkv_client::Client;
use yadkv_proto::keyspacepb::{
    KeyspaceState, UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse, keyspace_meta,
    update_keyspace_state_request,
};
use yadkv_proto::yadkvpb::{MakeKeyspaceRequest, MakeKeyspaceResponse};

pub(super) async fn create(client: &Client, plan: &mut Plan) -> Result<()> {
    for keyspace in &mut plan.keyspaces {
        if keyspace.id.is_some() {
            continue;
        }
        let id = create_one(client, &keyspace.name).await?;
        keyspace.id = Some(id);
        // A keyspace passes through these states in order. A copy under a new name is meant to be used.
        for state in [KeyspaceState::Disabled, KeyspaceState::Archived] {
            if keyspace.name == keyspace.source.name && keyspace.source.state() >= state {
                set_state(client, id, state).await?;
            }
        }
    }
    Ok(())
}

async fn create_one(client: &Client, name: &str) -> Result<u32> {
    let request = |header| {
        MakeKeyspaceRequest {
            header,
            name: name.to_owned(),
        }
        .into()
    };
    let error = match client
        .admin()
        .ask::<MakeKeyspaceResponse>("create keyspace", request)
        .await
    {
        Ok(response) => match response.keyspace.and_then(|meta| meta.keyspace) {
            Some(keyspace_meta::Keyspace::Id(id)) => return Ok(id),
            _ => Error::Refused(format!("keyspace {name:?} has no usable id")),
        },
        Err(error) => error.into(),
    };
    // The retry of a request whose response was lost finds the keyspace there.
    let cluster = cluster_metadata(client).await?.metadata.unwrap_or_default();
    let created = cluster
        .keyspaces
        .iter()
        .find(|keyspace| keyspace.name == name);
    created.map(|keyspace| keyspace.id).ok_or(error)
}

async fn set_state(client: &Client, id: u32, state: KeyspaceState) -> Result<()> {
    let request = |header| {
        UpdateKeyspaceStateRequest {
            header,
            keyspace: Some(update_keyspace_state_request::Keyspace::Id(id)),
            state: state.into(),
        }
        .into()
    };
    let _: UpdateKeyspaceStateResponse = client.admin().ask("set keyspace state", request).await?;
    Ok(())
}
