//! Background tasks that repeat a step until the test stops them. Every workload runs on these.

use crate::poll::eventually;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// A task's link to its [`Workers`].
#[derive(Debug, Default)]
pub struct Control {
    is_stopped: AtomicBool,
    progress: AtomicU64,
}

impl Control {
    /// Returns whether the task should take another step.
    pub fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::Relaxed)
    }

    /// Counts one successful step.
    pub fn count(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }
}

/// Running tasks, each of which ends with a `T`. Dropping this aborts them.
#[derive(Debug)]
pub struct Workers<T> {
    control: Arc<Control>,
    tasks: Vec<JoinHandle<T>>,
    pub(crate) timeout: Duration,
}

impl<T: Send + 'static> Workers<T> {
    /// The tasks count as stalled if a wait for their progress takes longer than `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self {
            control: Arc::default(),
            tasks: Vec::new(),
            timeout,
        }
    }

    /// Starts a task, which must run for as long as [`Control::is_running`].
    pub fn spawn<F>(&mut self, task: impl FnOnce(Arc<Control>) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.tasks.push(tokio::spawn(task(self.control.clone())));
    }

    /// Returns the number of successful steps of all tasks.
    pub fn progress(&self) -> u64 {
        self.control.progress.load(Ordering::Relaxed)
    }

    /// Waits for `more` successful steps, and panics at once if a task has failed.
    pub fn wait_for_progress(&self, more: u64, when: &str) {
        let target = self.progress() + more;
        eventually(
            &format!("the clients make progress {when}"),
            self.timeout,
            || {
                let has_failed = self.tasks.iter().any(JoinHandle::is_finished);
                assert!(!has_failed, "a client failed {when}");
                (self.progress() >= target).then_some(())
            },
        );
    }

    /// Lets the tasks finish their steps, and returns their results in the order of their start.
    /// Panics if one has failed.
    pub async fn stop(&mut self) -> Vec<T> {
        self.control.is_stopped.store(true, Ordering::Relaxed);
        let results = futures::future::try_join_all(self.tasks.drain(..)).await;
        results.expect("no client fails")
    }

    /// Interrupts the tasks, as is needed when their cluster is gone. Panics if one has failed.
    pub async fn abort(&mut self) {
        for task in self.tasks.drain(..) {
            task.abort();
            if let Err(error) = task.await {
                assert!(error.is_cancelled(), "a client failed: {error}");
            }
        }
    }
}

impl<T> Drop for Workers<T> {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
