//! Clients that send requests in a loop until they are stopped, and the progress that they make.
//!
//! A client is a task that calls [`Reporter::responded`] after each response, for as long as
//! [`Reporter::is_running`]. It panics if a request fails, which [`Clients::stop`] passes on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use yadkv_test_kit::eventually;

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that one client shares with the benchmark.
#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    responses: AtomicU64,
    /// The longest time between two responses in this measurement.
    gap_us: AtomicU64,
}

/// A client's side of its [`Progress`].
pub(crate) struct Reporter {
    progress: Arc<Progress>,
    last_response: Instant,
}

impl Reporter {
    pub(crate) fn is_running(&self) -> bool {
        !self.progress.stop.load(Ordering::Relaxed)
    }

    pub(crate) fn responded(&mut self) {
        let gap = u64::try_from(self.last_response.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.last_response = Instant::now();
        self.progress.gap_us.fetch_max(gap, Ordering::Relaxed);
        self.progress.responses.fetch_add(1, Ordering::Relaxed);
    }
}

/// Running clients, each of which returns a `T`. All results are in the order of [`Self::spawn`].
#[derive(Default)]
pub(crate) struct Clients<T> {
    progress: Vec<Arc<Progress>>,
    tasks: Vec<JoinHandle<T>>,
}

impl<T: Send + 'static> Clients<T> {
    pub(crate) fn spawn<F>(&mut self, runtime: &Runtime, client: impl FnOnce(Reporter) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        let progress = Arc::new(Progress::default());
        let reporter = Reporter {
            progress: progress.clone(),
            last_response: Instant::now(),
        };
        self.progress.push(progress);
        self.tasks.push(runtime.spawn(client(reporter)));
    }

    /// Returns each client's number of responses.
    fn responses(&self) -> Vec<u64> {
        let clients = self.progress.iter();
        clients
            .map(|client| client.responses.load(Ordering::Relaxed))
            .collect()
    }

    /// Waits until every client has received `responses` more responses.
    pub(crate) fn wait_for_progress(&self, responses: u64, when: &str) {
        let before = self.responses();
        let what = format!("every client makes progress {when}");
        eventually(&what, PROGRESS_TIMEOUT, || {
            let mut counts = self.responses().into_iter().zip(&before);
            counts
                .all(|(now, before)| now >= before + responses)
                .then_some(())
        });
    }

    /// Starts a new measurement of the stalls.
    pub(crate) fn reset_gaps(&self) {
        for client in &self.progress {
            client.gap_us.store(0, Ordering::Relaxed);
        }
    }

    /// Returns each client's longest stall since [`Self::reset_gaps`], in seconds.
    pub(crate) fn gaps(&self) -> Vec<f64> {
        let clients = self.progress.iter();
        clients
            .map(|client| client.gap_us.load(Ordering::Relaxed) as f64 / 1e6)
            .collect()
    }

    /// Lets each client finish its current request, and returns their results.
    pub(crate) fn stop(self, runtime: &Runtime) -> Vec<T> {
        for client in &self.progress {
            client.stop.store(true, Ordering::Relaxed);
        }
        let tasks = self.tasks.into_iter();
        tasks
            .map(|task| runtime.block_on(task).expect("no request fails"))
            .collect()
    }
}
