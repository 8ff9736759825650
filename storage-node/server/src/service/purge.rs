//! Removes the keys of deleted keyspaces.
//!
//! Each store looks for such keys in the regions that it leads, and deletes their range through Raft. There is
//! no record of progress, so a write that was still in flight, or a failure, is dealt with in the next pass.
//!
//! The keys stay until every continuous backup has passed the deletion, because it may still lack their last writes. The
//! backup's GC barrier shows how far it has got. That barrier bounds the wait: it expires after `--keep-history`, and PD drops
//! it when a disk is nearly full.

use super::RequestHandler;
use crate::timing::Timing;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use yadkv_client::runtime::CallError;
use yadkv_engine::{ColumnFamily, Engine};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::job::STREAM_BARRIER;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::kvrpcpb::{ApiVersion, Context, DeleteRangeRequest, RawDeleteRangeRequest};
use yadkv_proto::pdpb::{GetGcStateRequest, GetGcStateResponse};
use yadkv_proto::space::Space;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::region::layout::{RAW2, TRANSACTIONAL};
use yadkv_storage_core::region::view::RegionView;
use yadkv_storage_node_pd::LocalStore;

const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// How near the keys of a deleted keyspace are to their removal.
#[derive(Clone, Copy)]
enum Stage {
    /// The store has known of the deletion since this time.
    Delayed(Instant),
    /// The continuous backups must reach this timestamp, which follows the deletion.
    AwaitsBackups(Ts),
    Due,
}

/// Purges until the future is dropped.
pub(crate) async fn run(handler: &RequestHandler, store: &LocalStore, timing: Timing) {
    let mut stages = BTreeMap::new();
    loop {
        tokio::time::sleep(timing.purge_interval).await;
        let table = handler.access.gate.table();
        for keyspace in table.keyspaces().filter(|keyspace| keyspace.deleted) {
            stages
                .entry(keyspace.id)
                .or_insert_with(|| Stage::Delayed(Instant::now()));
        }
        if let Err(error) = advance(&mut stages, store, timing).await {
            tracing::debug!(%error, "deleted keyspaces keep their keys until PD responds");
        }
        let due = stages
            .iter()
            .filter(|(_, stage)| matches!(stage, Stage::Due));
        let deleted = Vec::from_iter(due.map(|(id, _)| *id));
        for txn in [false, true].into_iter().filter(|_| !deleted.is_empty()) {
            let ranges = deleted.iter().map(|id| {
                Space {
                    keyspace: Some(*id),
                    txn,
                }
                .routing_range()
            });
            purge(handler, &ranges.collect(), txn).await;
        }
    }
}

async fn advance(
    stages: &mut BTreeMap<u32, Stage>,
    store: &LocalStore,
    timing: Timing,
) -> Result<(), CallError> {
    if stages.values().all(|stage| matches!(stage, Stage::Due)) {
        return Ok(());
    }
    let now = store.timestamp().await?;
    let backed_up = backed_up_until(store).await?;
    for stage in stages.values_mut() {
        if matches!(stage, Stage::Delayed(since) if since.elapsed() >= timing.purge_delay) {
            *stage = Stage::AwaitsBackups(now);
        }
        if matches!(stage, Stage::AwaitsBackups(ts) if *ts <= backed_up) {
            *stage = Stage::Due;
        }
    }
    Ok(())
}

/// Returns the timestamp up to which all continuous backups have all changes.
async fn backed_up_until(store: &LocalStore) -> Result<Ts, CallError> {
    let request = GetGcStateRequest {
        header: store.header(),
        ..GetGcStateRequest::default()
    };
    let response: GetGcStateResponse = store.pd.call(request).await?;
    // A refusal says nothing about the backups.
    let Some(state) = response.gc_state else {
        return Ok(Ts::ZERO);
    };
    let barriers = state.gc_barriers.iter();
    let of_backups = barriers.filter(|barrier| barrier.barrier_id.starts_with(STREAM_BARRIER));
    let oldest = of_backups.map(|barrier| Ts(barrier.barrier_ts)).min();
    Ok(oldest.unwrap_or(Ts::MAX))
}

async fn purge(handler: &RequestHandler, deleted: &RangeSet, txn: bool) {
    let kv = handler.kv.clone();
    let mut views = handler.dispatcher.store_state.regions.all();
    views.retain(|view| {
        view.leader()
            .is_some_and(|leader| leader.id == view.peer().id)
    });
    let parts = views.iter().flat_map(|view| {
        let overlapping = deleted.overlapping(view.range()).iter();
        overlapping.map(|range| (range.intersect(view.range()), context(view)))
    });
    let mut parts = Vec::from_iter(parts);
    let families: &[ColumnFamily] = if txn { &TRANSACTIONAL } else { &[RAW2] };
    let with_keys = tokio::task::spawn_blocking(move || {
        parts.retain(|(range, _)| families.iter().any(|family| has_keys(&*kv, *family, range)));
        parts
    });
    for (range, context) in with_keys.await.unwrap_or_default() {
        tracing::info!(
            region = context.region_id,
            "removing the keys of a deleted keyspace"
        );
        if let Some(request) = delete(&range, context, txn) {
            // The next pass finds whatever is left.
            let _ =
                tokio::time::timeout(DELETE_TIMEOUT, handler.execute(None, request, None)).await;
        }
    }
}

fn context(view: &RegionView) -> Context {
    Context {
        region_id: view.id().0,
        region_epoch: view.region().region_epoch,
        peer: Some(*view.peer()),
        api_version: ApiVersion::V2.into(),
        ..Context::default()
    }
}

fn has_keys(kv: &dyn Engine, family: ColumnFamily, range: &KeyRange) -> bool {
    let found = kv.snapshot().has_keys(family, &range.start, &range.end);
    // Unreadable keys exist too.
    found.unwrap_or(true)
}

fn delete(range: &KeyRange, context: Context, txn: bool) -> Option<StoreRequest> {
    let client_key = |boundary| codec::decode(&codec::ceil(boundary)).ok();
    let context = Some(context.into());
    let start_key = client_key(&range.start)?;
    let end_key = client_key(&range.end)?;
    Some(if txn {
        DeleteRangeRequest {
            context,
            start_key,
            end_key,
            notify_only: false,
        }
        .into()
    } else {
        RawDeleteRangeRequest {
            context,
            start_key,
            end_key,
            ..Default::default()
        }
        .into()
    })
}
