//! Removes the keys of deleted keyspaces.
//!
//! Each store looks for such keys in the regions that it leads, and deletes their range through Raft. There is
//! no record of progress, so a write that was still in flight, or a failure, is dealt with in the next pass.

use super::RequestHandler;
use crate::timing::Timing;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use yadkv_engine::{ColumnFamily, Engine};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::kvrpcpb::{ApiVersion, Context, DeleteRangeRequest, RawDeleteRangeRequest};
use yadkv_proto::space::Space;
use yadkv_storage_core::region::layout::{RAW2, TRANSACTIONAL};
use yadkv_storage_core::region::view::RegionView;

const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Purges until the future is dropped.
pub(crate) async fn run(handler: &RequestHandler, timing: Timing) {
    let mut known_since = BTreeMap::new();
    loop {
        tokio::time::sleep(timing.purge_interval).await;
        let table = handler.access.gate.table();
        let mut deleted = Vec::new();
        for keyspace in table.keyspaces().filter(|keyspace| keyspace.deleted) {
            let since = known_since.entry(keyspace.id).or_insert_with(Instant::now);
            if since.elapsed() >= timing.purge_delay {
                deleted.push(keyspace.id);
            }
        }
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
        if let Some(request) = delete(&range, context, txn) {
            // The next pass finds whatever is left.
            let _ = tokio::time::timeout(DELETE_TIMEOUT, handler.execute(None, request)).await;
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
