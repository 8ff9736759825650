//! Reports resolved timestamps to PD and runs MVCC GC at its safe point (see
//! `yadkv_storage_core::txn::gc`).
//!
//! Regions are collected one at a time, at a rate that grows with the backlog. Without PD, nothing
//! is collected.

use super::Pd;
use crate::config::Config;
use crate::service::RequestHandler;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::sleep;
use yadkv_proto::id::ClusterId;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{
    ReportResolvedRequest, ReportResolvedResponse, ResolvedRange, SweepResponse,
};
use yadkv_storage_core::mvcc::unresolved::UnresolvedLock;
use yadkv_storage_core::region::history;
use yadkv_storage_core::txn::gc;

/// Maximum ranges per report message.
const RANGES_MAX: usize = 4096;
const RETRY: Duration = Duration::from_secs(1);
/// The target duration of a GC pass. A longer one leaves garbage for scans to skip; a shorter one
/// adds client latency.
const PASS_DURATION: Duration = Duration::from_secs(260);
/// Minimum deleted rows per second.
const RATE_MIN: u64 = 2000;

/// The number of deletions in a region whose tombstones would slow scans.
const FLUSH_AFTER_ROWS: u64 = 10_000;

/// Runs until it is dropped. Abandoned locks go to `lock_resolver`, and PD's responses to `gc_state`.
pub async fn run(
    pd: &Pd,
    cluster: ClusterId,
    (handler, settings): (&RequestHandler, watch::Receiver<Config>),
    lock_resolver: Sender<UnresolvedLock>,
    gc_state: watch::Sender<ReportResolvedResponse>,
) {
    let updates = gc_state.subscribe();
    futures::future::join3(
        truncate_history(handler, updates.clone()),
        report(pd, cluster, (handler, settings), (lock_resolver, gc_state)),
        collect_garbage(handler, updates),
    )
    .await;
}

async fn report(
    pd: &Pd,
    cluster: ClusterId,
    (handler, settings): (&RequestHandler, watch::Receiver<Config>),
    (lock_resolver, gc_state): (
        Sender<UnresolvedLock>,
        watch::Sender<ReportResolvedResponse>,
    ),
) {
    let mut target = 0;
    loop {
        let ranges = match target {
            0 => Vec::new(),
            target => scan_locks(handler, target, &lock_resolver).await,
        };
        let garbage = gc::garbage_rows(&handler.dispatcher.registry);
        let (split_bytes, split_keys) = {
            let region = &settings.borrow().region;
            (region.split_size.as_u64(), region.split_keys)
        };
        let mut parts = ranges.chunks(RANGES_MAX).map(<[_]>::to_vec);
        let mut part = parts.next().unwrap_or_default();
        let response = loop {
            let request = ReportResolvedRequest {
                header: pd.header(cluster, handler.dispatcher.store),
                ranges: part,
                garbage,
                split_bytes,
                split_keys,
            };
            let asked = pd.call_with_channel(|channel| {
                let mut placement = PlacementClient::new(channel);
                let request = request.clone();
                async move { placement.report_resolved(request).await }
            });
            let response = asked.await;
            match parts.next() {
                Some(next) if response.is_ok() => part = next,
                _ => break response,
            }
        };
        let interval = match response {
            Ok(response) => {
                target = response.target;
                let interval = Duration::from_millis(response.again_ms);
                let _ = gc_state.send(response);
                interval
            }
            Err(status) => {
                tracing::debug!(
                    reason = status.message(),
                    "cannot report resolved timestamps to PD"
                );
                RETRY
            }
        };
        sleep(interval).await;
    }
}

/// Deletes the recorded changes of raw keys as the safe point passes them.
async fn truncate_history(
    handler: &RequestHandler,
    mut updates: watch::Receiver<ReportResolvedResponse>,
) {
    while updates.changed().await.is_ok() {
        let (kv, safe_point) = (handler.kv.clone(), updates.borrow_and_update().safe_point);
        if let Ok(Err(error)) =
            tokio::task::spawn_blocking(move || history::rows::truncate(&*kv, safe_point)).await
        {
            tracing::warn!(%error, "cannot delete old history");
        }
    }
}

/// Scans the locks of the led regions and returns their resolved timestamps.
async fn scan_locks(
    handler: &RequestHandler,
    target: u64,
    lock_resolver: &Sender<UnresolvedLock>,
) -> Vec<ResolvedRange> {
    let (kv, views) = (handler.kv.clone(), handler.dispatcher.registry.all());
    let scan = tokio::task::spawn_blocking(move || {
        let mut found = Vec::new();
        for view in views {
            match gc::resolved_ts(&view, &*kv, target) {
                Ok(resolved) => found.extend(resolved),
                Err(error) => tracing::warn!(%error, "GC lock scan failed"),
            }
        }
        found
    });
    let mut ranges = Vec::new();
    for resolved in scan.await.unwrap_or_default() {
        ranges.push(resolved.range);
        for lock in resolved.unresolved {
            // The next scan finds a dropped lock again.
            let _ = lock_resolver.try_send(lock);
        }
    }
    gc::coalesce(ranges)
}

/// Deleted rows per second.
struct GcRate(u64);

impl GcRate {
    /// Raises the rate for the backlog. It never falls during a pass, or each region would take
    /// longer than the last.
    fn keep_up_with(&mut self, garbage: u64) {
        self.0 = self.0.max(garbage / PASS_DURATION.as_secs());
    }

    /// Returns the pause after a batch. It is at least half the batch's duration, because scanning
    /// costs too.
    fn pause(&self, deleted: u64, took: Duration) -> Duration {
        let turn = Duration::from_secs_f64(deleted as f64 / self.0 as f64);
        turn.saturating_sub(took).max(took / 2)
    }
}

async fn collect_garbage(
    handler: &RequestHandler,
    mut updates: watch::Receiver<ReportResolvedResponse>,
) {
    while updates.changed().await.is_ok() {
        let gc_state = {
            let updates = updates.borrow_and_update();
            (updates.safe_point, updates.life_ms)
        };
        let (dispatcher, kv) = (handler.dispatcher.clone(), handler.kv.clone());
        let due = tokio::task::spawn_blocking(move || {
            gc::due_regions(&dispatcher.registry, &*kv, gc_state)
        });
        let mut pace = GcRate(RATE_MIN);
        for view in due.await.unwrap_or_default() {
            pace.keep_up_with(gc::garbage_rows(&handler.dispatcher.registry));
            let (mut deleted, mut batch) = (0, Some(gc::first_batch(&view, gc_state.0)));
            while let Some(request) = batch {
                let began = Instant::now();
                let response = handler.call::<SweepResponse>(request.clone().into()).await;
                let Ok(done) = response else {
                    break;
                };
                deleted += done.deleted;
                handler
                    .metrics
                    .requests
                    .transactions
                    .gc_rows
                    .inc_by(done.deleted);
                batch = gc::next_batch(&request, &done);
                sleep(pace.pause(done.deleted, began.elapsed())).await;
            }
            tracing::debug!(region = view.id().0, deleted, "GC finished");
            if deleted >= FLUSH_AFTER_ROWS {
                // Flush the tombstones, so that compaction can drop them. Scans must skip them
                // until then.
                let kv = handler.kv.clone();
                let _ = tokio::task::spawn_blocking(move || kv.sync()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_does_not_fall_during_a_pass() {
        let rows = 10_000 * PASS_DURATION.as_secs();
        let mut pace = GcRate(RATE_MIN);
        for left in [4, 3, 2, 1] {
            pace.keep_up_with(left * rows);
            assert_eq!(pace.pause(rows, Duration::ZERO), PASS_DURATION / 4);
        }
    }
}
