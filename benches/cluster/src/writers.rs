//! Closed-loop writers that measure their stalls while servers fail or restart. No write may fail.
//!
//! [`Writers::begin`] starts a measurement, [`Writers::gaps`] returns its result, and
//! [`Writers::end`] verifies every acknowledged write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::{Cluster, eventually};

const WRITERS: u32 = 64;
/// The number of acknowledged writes after which a writer counts as recovered.
const PROGRESS_MIN: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Progress {
    /// The number of acknowledged writes, which is also the index of the next one.
    written: AtomicU64,
    /// The longest time between two acknowledgements in this measurement.
    gap_us: AtomicU64,
}

/// Running writers.
pub(crate) struct Writers {
    runtime: Runtime,
    raw: RawClient,
    stop: Arc<AtomicBool>,
    running: Vec<(Arc<Progress>, JoinHandle<()>)>,
}

impl Writers {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
        let raw = runtime
            .block_on(connecting)
            .expect("the cluster is available");
        let (raw, stop) = (raw.raw(), Arc::new(AtomicBool::new(false)));
        let start = |number| {
            let progress = Arc::new(Progress::default());
            let task = write(raw.clone(), number, progress.clone(), stop.clone());
            (progress, runtime.spawn(task))
        };
        let running = (0..WRITERS).map(start).collect();
        Self {
            runtime,
            raw,
            stop,
            running,
        }
    }

    /// Resets the recorded stalls.
    pub(crate) fn begin(&self) {
        for (progress, _) in &self.running {
            progress.gap_us.store(0, Ordering::Relaxed);
        }
    }

    /// Waits until every writer has made progress.
    pub(crate) fn wait_for_progress(&self, when: &str) {
        let written = |progress: &Progress| progress.written.load(Ordering::Relaxed);
        let goals: Vec<u64> = self
            .running
            .iter()
            .map(|(progress, _)| written(progress) + PROGRESS_MIN)
            .collect();
        eventually(
            &format!("every writer makes progress {when}"),
            TIMEOUT,
            || {
                let mut all = self.running.iter().zip(&goals);
                all.all(|((progress, _), goal)| written(progress) >= *goal)
                    .then_some(())
            },
        );
    }

    /// Returns each writer's longest stall since [`Self::begin`], in seconds.
    pub(crate) fn gaps(&self) -> Vec<f64> {
        let gap = |(progress, _): &(Arc<Progress>, _)| {
            progress.gap_us.load(Ordering::Relaxed) as f64 / 1e6
        };
        self.running.iter().map(gap).collect()
    }

    /// Stops the writers and reads back every acknowledged write.
    pub(crate) fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for (number, (progress, task)) in (0..).zip(self.running) {
            self.runtime.block_on(task).expect("no request fails");
            let written = progress.written.load(Ordering::Relaxed);
            self.runtime
                .block_on(read_back(self.raw.clone(), number, written));
        }
    }
}

/// Builds a key whose first two bytes send a writer's consecutive writes to different regions.
fn key(writer: u32, number: u64) -> Vec<u8> {
    let mut key = (writer as u16 * 1021)
        .wrapping_add((number as u16).wrapping_mul(2063))
        .to_be_bytes()
        .to_vec();
    key.extend(format!("w{writer:02}-{number:08}").into_bytes());
    key
}

async fn write(raw: RawClient, writer: u32, progress: Arc<Progress>, stop: Arc<AtomicBool>) {
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let number = progress.written.load(Ordering::Relaxed);
        raw.put(key(writer, number), number.to_string())
            .await
            .expect("no request fails");
        let gap = u64::try_from(last.elapsed().as_micros()).unwrap_or(u64::MAX);
        last = Instant::now();
        progress.gap_us.fetch_max(gap, Ordering::Relaxed);
        progress.written.store(number + 1, Ordering::Relaxed);
    }
}

async fn read_back(raw: RawClient, writer: u32, written: u64) {
    let numbers: Vec<u64> = (0..written).collect();
    for some in numbers.chunks(1000) {
        let keys = some.iter().map(|number| key(writer, *number));
        let values = raw.batch_get(keys).await.expect("the cluster is available");
        for (number, value) in some.iter().zip(values) {
            let expected = number.to_string();
            assert_eq!(
                value.as_deref(),
                Some(expected.as_bytes()),
                "acknowledged write {number} of writer {writer}"
            );
        }
    }
}
