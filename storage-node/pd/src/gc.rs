//! Reports resolved timestamps to PD and runs MVCC GC at its safe point (see
//! `yadkv_storage_core::txn::gc`).
//!
//! Regions are collected one at a time, at a rate that grows with the backlog. Without PD, nothing
//! is collected.

use crate::LocalStore;
use crate::client::reason;
use futures::StreamExt;
use futures::channel::mpsc::{Receiver, Sender, channel};
use parking_lot::Mutex;
use std::time::Duration;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ReportResolvedResponse, ResolvedRange};
use yadkv_storage_core::mvcc::unresolved::UnresolvedLock;
use yadkv_storage_core::region::history;
use yadkv_storage_core::txn::gc;

/// Maximum ranges per report message.
const RANGES_MAX: usize = 4096;
/// The target duration of a GC pass. A longer one leaves garbage for scans to skip; a shorter one
/// adds client latency.
const PASS_DURATION: Duration = Duration::from_secs(260);
/// Minimum deleted rows per second.
const RATE_MIN: u64 = 2000;

/// The number of deletions in a region whose tombstones would slow scans.
const FLUSH_AFTER_ROWS: u64 = 10_000;

/// PD's latest response to a report.
#[derive(Default)]
pub struct GcState(Mutex<ReportResolvedResponse>);

impl GcState {
    pub(crate) fn safe_point(&self) -> Ts {
        Ts(self.0.lock().safe_point)
    }
}

/// Queues an abandoned lock for resolution. It may drop the lock, which the next scan finds again.
pub type LockResolver<'a> = &'a (dyn Fn(UnresolvedLock) + Sync);

/// Runs until it is dropped. Abandoned locks go to `lock_resolver`, and PD's responses to `gc_state`.
pub async fn run(store: &LocalStore, lock_resolver: LockResolver<'_>, gc_state: &GcState) {
    // Each channel holds one wake-up, so a slow task skips to the latest state.
    let (wake_history, history_updates) = channel(0);
    let (wake_collector, collector_updates) = channel(0);
    futures::future::join3(
        truncate_history(store, gc_state, history_updates),
        report(
            store,
            lock_resolver,
            gc_state,
            [wake_history, wake_collector],
        ),
        collect_garbage(store, gc_state, collector_updates),
    )
    .await;
}

async fn report(
    store: &LocalStore,
    lock_resolver: LockResolver<'_>,
    gc_state: &GcState,
    mut wake_ups: [Sender<()>; 2],
) {
    let mut backoff = Backoff::LONG;
    let mut target = 0;
    loop {
        let ranges = match target {
            0 => Vec::new(),
            target => scan_locks(store, Ts(target), lock_resolver).await,
        };
        let garbage = gc::garbage_rows(&store.dispatcher.store_state.regions);
        let limits = store.host.split_limits();
        let mut parts = ranges.chunks(RANGES_MAX);
        let mut part = parts.next().unwrap_or_default();
        let response = loop {
            let request = ReportResolvedRequest {
                header: store.header(),
                ranges: part.to_vec(),
                garbage,
                split_bytes: limits.bytes,
                split_keys: limits.keys,
            };
            let response = store.pd.call::<ReportResolvedResponse>(request).await;
            match parts.next() {
                Some(next) if response.is_ok() => part = next,
                _ => break response,
            }
        };
        let interval = match response {
            Ok(response) => {
                backoff.reset();
                target = response.target;
                store
                    .dispatcher
                    .store_state
                    .set_lock_floor(Ts(response.lock_floor));
                let interval = Duration::from_millis(response.again_ms);
                *gc_state.0.lock() = response;
                for wake_up in &mut wake_ups {
                    // A full channel has a wake-up already.
                    let _ = wake_up.try_send(());
                }
                interval
            }
            Err(error) => {
                tracing::debug!(
                    reason = reason(&error),
                    "cannot report resolved timestamps to PD"
                );
                backoff.delay(store.pd.transport.random())
            }
        };
        store.pd.sleep(interval).await;
    }
}

/// Deletes the recorded changes of raw keys as the safe point passes them.
async fn truncate_history(store: &LocalStore, gc_state: &GcState, mut updates: Receiver<()>) {
    while updates.next().await.is_some() {
        let kv = store.kv.clone();
        let safe_point = gc_state.safe_point();
        if let Some(Err(error)) = store
            .run_blocking(move || history::rows::truncate(&*kv, safe_point))
            .await
        {
            tracing::warn!(%error, "cannot delete old history");
        }
    }
}

/// Scans the locks of the led regions and returns their resolved timestamps.
async fn scan_locks(
    store: &LocalStore,
    target: Ts,
    lock_resolver: LockResolver<'_>,
) -> Vec<ResolvedRange> {
    let kv = store.kv.clone();
    let views = store.dispatcher.store_state.regions.all();
    let scan = store.run_blocking(move || {
        let mut ranges = Vec::new();
        let mut unresolved = Vec::new();
        for view in views {
            match gc::resolved_ts(&view, &*kv, target) {
                Ok(Some(resolved)) => {
                    ranges.push(resolved.range);
                    unresolved.extend(resolved.unresolved);
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "GC lock scan failed"),
            }
            if unresolved.len() > gc::LOCKS_MAX {
                unresolved.sort_by_key(|one| one.lock.lock_version);
                unresolved.truncate(gc::LOCKS_MAX);
            }
        }
        (ranges, unresolved)
    });
    let (ranges, unresolved) = scan.await.unwrap_or_default();
    unresolved.into_iter().for_each(lock_resolver);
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

async fn collect_garbage(store: &LocalStore, gc_state: &GcState, mut updates: Receiver<()>) {
    while updates.next().await.is_some() {
        let latest = *gc_state.0.lock();
        let safe_point = Ts(latest.safe_point);
        let dispatcher = store.dispatcher.clone();
        let kv = store.kv.clone();
        let due = store.run_blocking(move || {
            gc::due_regions(
                &dispatcher.store_state.regions,
                &*kv,
                safe_point,
                latest.life_ms,
            )
        });
        let mut pace = GcRate(RATE_MIN);
        for view in due.await.unwrap_or_default() {
            pace.keep_up_with(gc::garbage_rows(&store.dispatcher.store_state.regions));
            let mut deleted = 0;
            let mut batch = Some(gc::first_batch(&view, safe_point));
            while let Some(request) = batch {
                let began = store.pd.now();
                let Some(done) = store.host.sweep(request.clone()).await else {
                    break;
                };
                deleted += done.deleted;
                batch = gc::next_batch(&request, &done);
                let took = store.pd.now().since(began);
                store.pd.sleep(pace.pause(done.deleted, took)).await;
            }
            tracing::debug!(region = view.id().0, deleted, "GC finished");
            if deleted >= FLUSH_AFTER_ROWS {
                // Flush the tombstones, so that compaction can drop them. Scans must skip them
                // until then.
                let kv = store.kv.clone();
                let _ = store.run_blocking(move || kv.sync()).await;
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
