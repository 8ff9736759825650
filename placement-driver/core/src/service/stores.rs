//! Store registration and store heartbeats.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use super::query::stores::unknown_store;
use super::query::{error, header};
use crate::cluster::{ApplyResult, CommandError};
use crate::error::RequestError;
use crate::schedule::topology::check_labels;
use prost::Message;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{NodeState, Store, StoreState};
use yadkv_proto::pdpb::{self, ErrorType, StoreHeartbeatRequest, StoreHeartbeatResponse};
use yadkv_proto::placementpb::PutStore;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::release;

/// The size limit of a store's registration.
const STORE_BYTES_MAX: usize = 16 << 10;

/// Handles `PutStore`, and `Bootstrap`, which only registers the store because PD creates the
/// initial regions itself.
pub(crate) fn register(ctx: &mut Context<'_>, store: Option<Store>, reply: Reply, bootstrap: bool) {
    let store = store.unwrap_or_default();
    let labels = check_labels(&store, &ctx.config.schedule.levels);
    if let Err(reason) = check_registration(&store).and(labels) {
        return reply(Err(RequestError::Invalid(reason)));
    }
    if let Err(reason) = check_release(ctx, &store) {
        return reply(Err(RequestError::Invalid(reason)));
    }
    // A known store may take any address. A new one at a taken address has probably lost its disk.
    let moves = ctx.cluster.stores().contains_key(&StoreId(store.id))
        && ctx.cluster.address_owner(&store).is_some();
    let put = PutStore { store: Some(store) };
    let put = if moves {
        Operation::MoveStore(put)
    } else {
        Operation::PutStore(put)
    };
    ctx.propose(put, Completion::PutStore(reply, bootstrap));
}

pub(crate) fn on_registered(ctx: &Context<'_>, reply: Reply, bootstrap: bool, result: ApplyResult) {
    let cluster_id = ctx.cluster_id();
    let header = match result {
        Ok(()) if bootstrap & ctx.cluster.is_bootstrapped() => error(
            cluster_id,
            ErrorType::AlreadyBootstrapped,
            "the cluster is bootstrapped; the store is registered",
        ),
        Ok(()) => header(cluster_id),
        Err(reject) => {
            let kind = match &reject {
                CommandError::Tombstone(_) => ErrorType::StoreTombstone,
                CommandError::AddressTaken { .. } => ErrorType::DuplicatedEntry,
                _ => ErrorType::InvalidValue,
            };
            error(cluster_id, kind, reject.to_string())
        }
    };
    reply(Ok(if bootstrap {
        PdResponse::Bootstrap(pdpb::BootstrapResponse { header })
    } else {
        PdResponse::PutStore(pdpb::PutStoreResponse { header })
    }));
}

/// Checks that a store can apply every entry that a log or a snapshot may contain.
fn check_release(ctx: &Context<'_>, store: &Store) -> Result<(), String> {
    let level = release::entries(store);
    if level >= ctx.cluster.entry_level() {
        return Ok(());
    }
    let id = store.id;
    let own = release::own(store);
    let reason = if level < release::OLDEST_ENTRIES {
        format!(
            "store {id} runs release {own}, but the oldest that may join this cluster is {}: {}",
            release::OLDEST,
            release::UPGRADE_STEP
        )
    } else {
        format!(
            "store {id} runs release {own}, which cannot apply this cluster's log entries: run \
             the same release as the other stores"
        )
    };
    tracing::warn!("{reason}");
    Err(reason)
}

fn check_registration(store: &Store) -> Result<(), String> {
    if store.id == 0 {
        return Err("invalid store ID 0: request one with AllocID".to_owned());
    }
    if store.encoded_len() > STORE_BYTES_MAX {
        return Err(format!(
            "a store's registration has at most {STORE_BYTES_MAX} bytes"
        ));
    }
    let address = &store.address;
    let port = address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    if address.contains("://") || !matches!(port, Some(Ok(1..))) {
        return Err(format!("store address {address:?} is not host:port"));
    }
    Ok(())
}

/// Handles `StoreHeartbeat`.
pub(crate) fn heartbeat(ctx: &mut Context<'_>, request: StoreHeartbeatRequest, reply: Reply) {
    let stats = request.stats.unwrap_or_default();
    let id = StoreId(stats.store_id);
    // A store that has kept running during PD's upgrade does not register again.
    if let Some(store) = ctx.cluster.stores().get(&id)
        && store.state() != StoreState::Tombstone
        && let Err(reason) = check_release(ctx, store)
    {
        return reply(Err(RequestError::Invalid(reason)));
    }
    let cluster_id = ctx.cluster_id();
    let mut response = StoreHeartbeatResponse {
        header: header(cluster_id),
        cluster_version: release::cluster(env!("CARGO_PKG_VERSION"), ctx.cluster.entry_level()),
        state: NodeState::Serving as i32,
        ..StoreHeartbeatResponse::default()
    };
    if let Err((kind, message)) = check_registered(ctx, id) {
        response.header = error(cluster_id, kind, message);
    } else {
        ctx.reports.record_store(stats, ctx.now.moment);
    }
    reply(Ok(PdResponse::StoreHeartbeat(response)));
}

pub(crate) fn check_registered(ctx: &Context<'_>, id: StoreId) -> Result<(), (ErrorType, String)> {
    match ctx.cluster.stores().get(&id) {
        None => Err((ErrorType::Unknown, unknown_store(id))),
        Some(store) if store.state() == StoreState::Tombstone => Err((
            ErrorType::StoreTombstone,
            format!("store {} is a tombstone", id.0),
        )),
        Some(_) => Ok(()),
    }
}
