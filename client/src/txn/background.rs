//! Tracks the commits and rollbacks that the SDK sends after a transaction's outcome is decided.
//!
//! `commit` returns as soon as the outcome is decided, and a background task then removes the remaining locks. A process
//! that exits at that point loses no data, but the next reader or writer of each key has to resolve its lock.
//! [`TransactionClient::wait_for_background`] lets the process wait for those tasks first.
//!
//! Every task ends within [`crate::Options::timeout`] of its last progress, which bounds the registry.

use super::{Shared, TransactionClient};
use crate::error::{Error, Result};
use crate::runtime::Runtime;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{self, select};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The reason why [`TransactionClient::wait_for_background`] cannot confirm that the client's locks are gone.
///
/// No transaction's outcome changes: the next client that encounters a remaining lock resolves it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BackgroundError {
    /// The wait timed out. The tasks keep running, and the caller may wait again.
    #[error("{running} background commits or rollbacks are still running after {waited:?}")]
    TimedOut {
        /// The number of unfinished tasks.
        running: usize,
        /// The timeout that the caller passed.
        waited: Duration,
    },
    /// Tasks gave up since the last wait that reported a failure. The SDK does not repeat them.
    #[error("{failed} background commits or rollbacks failed; the last error was: {last}")]
    Failed {
        /// The number of failed tasks.
        failed: usize,
        /// The error of the task that failed last.
        last: Error,
    },
}

/// The registry of a client's background tasks.
#[derive(Clone, Default)]
pub(super) struct Background(Arc<Mutex<Tasks>>);

#[derive(Default)]
struct Tasks {
    next_id: u64,
    /// Each future completes when its task has ended.
    running: BTreeMap<u64, future::Shared<oneshot::Receiver<()>>>,
    /// The failures that no wait has reported yet.
    failures: Option<Failures>,
}

struct Failures {
    count: usize,
    last: Error,
}

/// Unregisters a task when it ends, even if the runtime drops it unfinished.
struct Registration {
    background: Background,
    id: u64,
    /// Dropping the sender wakes the callers that wait for the task.
    _ended: oneshot::Sender<()>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.background.0.lock().running.remove(&self.id);
    }
}

impl Background {
    fn register(&self) -> Registration {
        let (sender, receiver) = oneshot::channel();
        let mut tasks = self.0.lock();
        let id = tasks.next_id;
        tasks.next_id += 1;
        tasks.running.insert(id, receiver.shared());
        Registration {
            background: self.clone(),
            id,
            _ended: sender,
        }
    }

    fn spawn<T>(
        &self,
        runtime: &dyn Runtime,
        task: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        // Registering before the task first runs ensures that a wait directly after `commit` sees it.
        let registration = self.register();
        let tracked = async move {
            if let Err(error) = task.await {
                let mut tasks = registration.background.0.lock();
                let earlier = tasks.failures.take().map_or(0, |failures| failures.count);
                tasks.failures = Some(Failures {
                    count: earlier + 1,
                    last: error,
                });
            }
            drop(registration);
        };
        runtime.spawn(tracked.boxed());
    }

    async fn wait(
        &self,
        runtime: &dyn Runtime,
        timeout: Duration,
    ) -> std::result::Result<(), BackgroundError> {
        let awaited = self.0.lock().running.clone();
        let all_ended = future::join_all(awaited.values().cloned());
        select(pin!(all_ended), runtime.sleep(timeout)).await;
        let mut tasks = self.0.lock();
        let running = awaited.keys().filter(|id| tasks.running.contains_key(id));
        match running.count() {
            0 => match tasks.failures.take() {
                Some(Failures { count, last }) => Err(BackgroundError::Failed {
                    failed: count,
                    last,
                }),
                None => Ok(()),
            },
            running => Err(BackgroundError::TimedOut {
                running,
                waited: timeout,
            }),
        }
    }
}

impl Shared {
    /// Runs a task that removes locks, so that [`TransactionClient::wait_for_background`] can wait for it.
    pub(super) fn in_background<T>(&self, task: impl Future<Output = Result<T>> + Send + 'static) {
        self.background.spawn(&*self.router.runtime, task);
    }
}

impl TransactionClient {
    /// Waits, for at most `timeout`, until the background commits and rollbacks that were started before this call have ended.
    ///
    /// [`Transaction::commit`](super::Transaction::commit) returns as soon as the outcome is decided and commits or rolls back
    /// the remaining keys in the background. Dropping a transaction releases its pessimistic locks in the same way. Call this
    /// before the process exits. Otherwise those keys stay locked until another client encounters and resolves the locks,
    /// which delays that client. The outcome of a transaction is the same either way.
    ///
    /// The wait covers all clones of this client. It does not cover transactions that are still open, or tasks that start
    /// during the wait. A task gives up after [`Options::timeout`](crate::Options::timeout) without progress.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// use std::time::Duration;
    ///
    /// let transactions = client.transactions();
    /// let transaction = transactions.begin().await?;
    /// transaction.put("ada", "9")?;
    /// transaction.put("bob", "1")?;
    /// transaction.commit().await?;
    /// if let Err(error) = transactions.wait_for_background(Duration::from_secs(5)).await {
    ///     eprintln!("committed, but some keys may still be locked: {error}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn wait_for_background(
        &self,
        timeout: Duration,
    ) -> std::result::Result<(), BackgroundError> {
        let Shared {
            background, router, ..
        } = &*self.shared;
        background.wait(&*router.runtime, timeout).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fake;

    const SECOND: Duration = Duration::from_secs(1);

    fn start(background: &Background, fake: &Fake, takes: Duration, result: Result<()>) {
        background.spawn(fake, fake.sleep(takes).map(|()| result));
    }

    #[test]
    fn the_wait_ends_with_the_slowest_task() {
        let (fake, background) = (Fake::new(&[], 1), Background::default());
        let wait = || fake.elapsed(background.wait(&*fake, 10 * SECOND));
        assert_eq!(wait(), (Ok(()), Duration::ZERO));
        start(&background, &fake, 3 * SECOND, Ok(()));
        start(&background, &fake, SECOND, Ok(()));
        assert_eq!(wait(), (Ok(()), 3 * SECOND));
        assert!(background.0.lock().running.is_empty());
    }

    #[test]
    fn the_wait_times_out_and_can_be_repeated() {
        let (fake, background) = (Fake::new(&[], 1), Background::default());
        start(&background, &fake, SECOND, Ok(()));
        start(&background, &fake, 3 * SECOND, Ok(()));
        let wait = || fake.elapsed(background.wait(&*fake, 2 * SECOND));
        let timed_out = BackgroundError::TimedOut {
            running: 1,
            waited: 2 * SECOND,
        };
        assert_eq!(wait(), (Err(timed_out), 2 * SECOND));
        assert_eq!(wait(), (Ok(()), SECOND));
    }

    #[test]
    fn a_task_that_starts_during_the_wait_does_not_extend_it() {
        let (fake, background) = (Fake::new(&[], 1), Background::default());
        start(&background, &fake, 2 * SECOND, Ok(()));
        let later = async {
            fake.sleep(SECOND).await;
            start(&background, &fake, 5 * SECOND, Ok(()));
        };
        let both = future::join(background.wait(&*fake, 10 * SECOND), later);
        assert_eq!(fake.elapsed(both), ((Ok(()), ()), 2 * SECOND));
    }

    #[test]
    fn failures_before_the_wait_are_reported_once() {
        let (fake, background) = (Fake::new(&[], 1), Background::default());
        let error = |text: &str| Error::Options(text.into());
        start(&background, &fake, SECOND, Err(error("first")));
        start(&background, &fake, 2 * SECOND, Err(error("second")));
        fake.run(fake.sleep(3 * SECOND));
        let wait = || fake.run(background.wait(&*fake, SECOND));
        let last = error("second");
        assert_eq!(wait(), Err(BackgroundError::Failed { failed: 2, last }));
        assert_eq!(wait(), Ok(()));
    }
}
