//! API V2 keyspace lookups.
//!
//! A keyspace is visible once regions have been split at its boundaries. `DEFAULT` exists from
//! bootstrap.

use super::QueryContext;
use yadkv_proto::api::LoadKeyspaceById;
use yadkv_proto::keyspacepb::get_all_keyspaces_request::StartKeyspace;
use yadkv_proto::keyspacepb::keyspace_meta::Keyspace;
use yadkv_proto::keyspacepb::load_keyspace_by_id_request::Keyspace as Wanted;
use yadkv_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceMeta, KeyspaceState,
    LoadKeyspaceByIdRequest, LoadKeyspaceResponse, LookupKeyspaceRequest, LookupKeyspaceResponse,
};
use yadkv_proto::pdpb::ErrorType;
use yadkv_proto::placementpb::KeyspaceRecord;

/// Converts a keyspace to its wire form.
pub(crate) fn meta(record: &KeyspaceRecord) -> KeyspaceMeta {
    let seconds = |ms: u64| (ms / 1000) as i64;
    KeyspaceMeta {
        name: record.name.clone(),
        state: record.state,
        created_at: seconds(record.created_ms),
        state_changed_at: seconds(record.changed_ms.max(record.created_ms)),
        // The oneof writes id 0 on the wire, where a plain field would be left out.
        keyspace: Some(Keyspace::Id(record.id)),
        ..KeyspaceMeta::default()
    }
}

fn is_visible(ctx: &QueryContext<'_>, record: &KeyspaceRecord) -> bool {
    !record.deleted && ctx.cluster.has_own_regions(record)
}

fn found(
    ctx: &QueryContext<'_>,
    record: Option<&KeyspaceRecord>,
    wanted: &str,
) -> LoadKeyspaceResponse {
    let record = record.filter(|record| is_visible(ctx, record));
    let missing = || {
        let message = format!("keyspace {wanted} not found");
        ctx.error(ErrorType::EntryNotFound, message)
    };
    LoadKeyspaceResponse {
        header: record.map_or_else(missing, |_| ctx.header()),
        keyspace: record.map(meta),
    }
}

/// Handles `LoadKeyspace`, which clients send at startup. A keyspace that is not enabled is an
/// error, because some clients ignore the state.
pub(super) fn by_name(ctx: &QueryContext<'_>, name: &str) -> LoadKeyspaceResponse {
    let record = ctx.cluster.keyspace(name);
    match record.map(KeyspaceRecord::state) {
        None | Some(KeyspaceState::Enabled) => found(ctx, record, name),
        Some(state) => {
            let message = format!("keyspace {name} is {}", state.as_str_name());
            LoadKeyspaceResponse {
                header: ctx.error(ErrorType::EntryNotFound, message),
                keyspace: None,
            }
        }
    }
}

/// Handles `LookupKeyspace`. At most one keyspace has the name.
pub(super) fn look_up(
    ctx: &QueryContext<'_>,
    request: &LookupKeyspaceRequest,
) -> LookupKeyspaceResponse {
    let found = found(ctx, ctx.cluster.keyspace(&request.name), &request.name);
    LookupKeyspaceResponse {
        header: ctx.header(),
        keyspaces: found.keyspace.into_iter().collect(),
    }
}

/// Handles `LoadKeyspaceByID`.
pub(super) fn by_id(ctx: &QueryContext<'_>, request: &LoadKeyspaceByIdRequest) -> LoadKeyspaceById {
    let id = match &request.keyspace {
        Some(Wanted::Id(id)) => Some(*id),
        Some(Wanted::KeyspaceIdentity(identity)) => Some(identity.keyspace_id),
        None => None,
    };
    let mut all = ctx.cluster.keyspaces();
    let record = all.find(|record| Some(record.id) == id);
    let wanted = id.map_or("without an id".to_owned(), |id| id.to_string());
    LoadKeyspaceById(found(ctx, record, &wanted))
}

/// Handles `GetAllKeyspaces`, starting at the requested id.
pub(super) fn all(
    ctx: &QueryContext<'_>,
    request: &GetAllKeyspacesRequest,
) -> GetAllKeyspacesResponse {
    let start = match &request.start_keyspace {
        Some(StartKeyspace::StartId(id)) => *id,
        Some(StartKeyspace::StartKeyspaceIdentity(identity)) => identity.keyspace_id,
        None => 0,
    };
    let limit = match request.limit {
        0 => usize::MAX,
        limit => limit as usize,
    };
    let mut records: Vec<_> = ctx.cluster.keyspaces().collect();
    records.retain(|record| record.id >= start && is_visible(ctx, record));
    records.sort_by_key(|record| record.id);
    GetAllKeyspacesResponse {
        header: ctx.header(),
        keyspaces: records.into_iter().take(limit).map(meta).collect(),
    }
}
