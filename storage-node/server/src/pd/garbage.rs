//! Reports resolved timestamps to PD and runs MVCC GC at its safe point (see
//! `yadkv_storage_core::txn::gc`).
//!
//! Regions are collected one at a time, at a rate that grows with the backlog. Without PD, nothing
//! is collected.

use super::{Pd, header};
use crate::clock;
use crate::config::Config;
use crate::service::Door;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::sleep;
use yadkv_proto::id::ClusterId;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{
    ReportResolvedRequest, ReportResolvedResponse, ResolvedRange, SweepResponse,
};
use yadkv_storage_core::message::Input;
use yadkv_storage_core::txn::garbage;
use yadkv_storage_core::txn::met::Unsettled;

/// Maximum ranges per report message.
const RANGES_MAX: usize = 4096;
const RETRY: Duration = Duration::from_secs(1);
/// The time for a woken region to regain its lease by a heartbeat round.
const WAKE_TIME: Duration = Duration::from_millis(500);
/// The target duration of a GC pass. A longer one leaves garbage for scans to skip; a shorter one
/// adds client latency.
const SPREAD: Duration = Duration::from_secs(260);
/// Minimum deleted rows per second.
const RATE_MIN: u64 = 2000;

/// The number of deletions in a region whose tombstones would slow scans.
const MANY: u64 = 10_000;

/// Runs until it is dropped. Abandoned locks go to `lock_resolver`.
pub async fn run(
    pd: &Pd,
    cluster: ClusterId,
    (door, settings): (&Door, watch::Receiver<Config>),
    settler: Sender<Unsettled>,
) {
    let (told, known) = watch::channel(ReportResolvedResponse::default());
    futures::future::join(
        report(pd, cluster, (door, settings), (settler, told)),
        sweep(door, known),
    )
    .await;
}

async fn report(
    pd: &Pd,
    cluster: ClusterId,
    (door, settings): (&Door, watch::Receiver<Config>),
    (settler, told): (Sender<Unsettled>, watch::Sender<ReportResolvedResponse>),
) {
    let mut target = 0;
    let mut pace = (Duration::ZERO, Duration::ZERO);
    loop {
        let ranges = match target {
            0 => Vec::new(),
            target => {
                wake_some(door, pace).await;
                look(door, target, &settler).await
            }
        };
        let garbage = garbage::total(&door.front.directory);
        let (split_bytes, split_keys) = {
            let region = &settings.borrow().region;
            (region.split_size.as_u64(), region.split_keys)
        };
        let mut parts = ranges.chunks(RANGES_MAX).map(<[_]>::to_vec);
        let mut part = parts.next().unwrap_or_default();
        let answer = loop {
            let request = ReportResolvedRequest {
                header: header(cluster, door.front.store),
                ranges: part,
                garbage,
                split_bytes,
                split_keys,
            };
            let asked = pd.ask_over(|channel| {
                let mut placement = PlacementClient::new(channel);
                let request = request.clone();
                async move { placement.report_resolved(request).await }
            });
            let answer = asked.await;
            match parts.next() {
                Some(next) if answer.is_ok() => part = next,
                _ => break answer,
            }
        };
        let again = match answer {
            Ok(answer) => {
                target = answer.target;
                let again = Duration::from_millis(answer.again_ms);
                pace = (Duration::from_millis(answer.life_ms), again);
                let _ = told.send(answer);
                again
            }
            Err(status) => {
                tracing::debug!(
                    reason = status.message(),
                    "cannot report resolved timestamps to PD"
                );
                RETRY
            }
        };
        sleep(again).await;
    }
}

/// Wakes some hibernating regions, because the lock scan needs a lease.
async fn wake_some(door: &Door, pace: (Duration, Duration)) {
    let unseen = garbage::unseen(&door.front.directory, clock::moment(), pace);
    if unseen.is_empty() {
        return;
    }
    for region in unseen {
        door.router.offer_to(region, Input::Rouse(region));
    }
    sleep(WAKE_TIME).await;
}

/// Scans the locks of the led regions and returns their resolved timestamps.
async fn look(door: &Door, target: u64, settler: &Sender<Unsettled>) -> Vec<ResolvedRange> {
    let (kv, views) = (door.kv.clone(), door.front.directory.all());
    let looking = tokio::task::spawn_blocking(move || {
        let mut found = Vec::new();
        for view in views {
            match garbage::resolved(&view, &*kv, target, clock::moment) {
                Ok(resolved) => found.extend(resolved),
                Err(error) => tracing::warn!(%error, "GC lock scan failed"),
            }
        }
        found
    });
    let mut ranges = Vec::new();
    for resolved in looking.await.unwrap_or_default() {
        ranges.push(resolved.range);
        for one in resolved.left {
            // The next scan finds a dropped lock again.
            let _ = settler.try_send(one);
        }
    }
    garbage::joined(ranges)
}

/// Deleted rows per second.
struct Pace(u64);

impl Pace {
    /// Raises the rate for the backlog. It never falls during a pass, or each region would take
    /// longer than the last.
    fn keep_up_with(&mut self, garbage: u64) {
        self.0 = self.0.max(garbage / SPREAD.as_secs());
    }

    /// Returns the pause after a batch. It is at least half the batch's duration, because scanning
    /// costs too.
    fn pause(&self, deleted: u64, took: Duration) -> Duration {
        let turn = Duration::from_secs_f64(deleted as f64 / self.0 as f64);
        turn.saturating_sub(took).max(took / 2)
    }
}

async fn sweep(door: &Door, mut known: watch::Receiver<ReportResolvedResponse>) {
    while known.changed().await.is_ok() {
        let told = {
            let known = known.borrow_and_update();
            (known.safe_point, known.life_ms)
        };
        let (front, kv) = (door.front.clone(), door.kv.clone());
        let due = tokio::task::spawn_blocking(move || garbage::due(&front.directory, &*kv, told));
        let mut pace = Pace(RATE_MIN);
        for view in due.await.unwrap_or_default() {
            pace.keep_up_with(garbage::total(&door.front.directory));
            let (mut deleted, mut stretch) = (0, Some(garbage::first(&view, told.0)));
            while let Some(request) = stretch {
                let began = Instant::now();
                let answer = door.call::<SweepResponse>(request.clone().into()).await;
                let Ok(done) = answer else {
                    break;
                };
                deleted += done.deleted;
                door.metrics.calls.transactions.swept.inc_by(done.deleted);
                stretch = garbage::next(&request, &done);
                sleep(pace.pause(done.deleted, began.elapsed())).await;
            }
            tracing::debug!(region = view.id().0, deleted, "GC finished");
            if deleted >= MANY {
                // Flush the tombstones, so that compaction can drop them. Scans must skip them
                // until then.
                let kv = door.kv.clone();
                let _ = tokio::task::spawn_blocking(move || kv.sync()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_region_is_swept_as_quickly_as_the_first() {
        let rows = 10_000 * SPREAD.as_secs();
        let mut pace = Pace(RATE_MIN);
        for left in [4, 3, 2, 1] {
            pace.keep_up_with(left * rows);
            assert_eq!(pace.pause(rows, Duration::ZERO), SPREAD / 4);
        }
    }
}
