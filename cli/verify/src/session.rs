//! What the clients of a run share: the clock, the seed, the tallies, and the signal to stop.

use crate::bank::Failure;
use crate::tally::{Tally, Workload};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use yadkv_client::TransactionError;
use yadkv_client::runtime::Runtime;
use yadkv_client::watch::WatchError;
use yadkv_proto::time::Moment;

/// The pause after an error, because some are immediate.
const BACKOFF: Duration = Duration::from_millis(100);
/// The time that the cluster gets to recover for the final checks.
const FINAL_WAIT: Duration = Duration::from_secs(60);

pub(crate) struct Session {
    clock: Arc<dyn Runtime>,
    began: Moment,
    seeds: Mutex<StdRng>,
    /// The time at which the clients were told to stop, or at which one found a violation.
    ended: OnceLock<Duration>,
    tallies: Mutex<BTreeMap<Workload, Tally>>,
}

impl Session {
    pub(crate) fn new(clock: Arc<dyn Runtime>, seed: u64, workloads: &[Workload]) -> Self {
        let tallies = workloads.iter().map(|one| (*one, Tally::default()));
        Self {
            began: clock.now(),
            clock,
            seeds: Mutex::new(StdRng::seed_from_u64(seed)),
            ended: OnceLock::new(),
            tallies: Mutex::new(tallies.collect()),
        }
    }

    /// Returns the time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.clock.now().since(self.began)
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.clock.sleep(duration).await;
    }

    /// Returns the generator of another client.
    pub(crate) fn generator(&self) -> StdRng {
        StdRng::seed_from_u64(self.seeds.lock().random())
    }

    pub(crate) fn stop(&self) {
        self.ended.get_or_init(|| self.now());
    }

    pub(crate) fn is_over(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Returns whether the run has been over for [`FINAL_WAIT`].
    pub(crate) fn is_out_of_time(&self) -> bool {
        let ended = self.ended.get();
        ended.is_some_and(|ended| self.now() >= *ended + FINAL_WAIT)
    }

    pub(crate) fn runs(&self, workload: Workload) -> bool {
        self.tallies.lock().contains_key(&workload)
    }

    pub(crate) fn tallies(&self) -> BTreeMap<Workload, Tally> {
        self.tallies.lock().clone()
    }

    fn update<T>(&self, workload: Workload, change: impl FnOnce(&mut Tally) -> T) -> T {
        let mut tallies = self.tallies.lock();
        let tally = tallies.entry(workload).or_default();
        let result = change(tally);
        if tally.violation.is_some() {
            self.stop();
        }
        result
    }

    pub(crate) fn violate(&self, workload: Workload, description: String) {
        self.update(workload, |tally| tally.violate(description));
    }

    pub(crate) fn leave_unchecked(&self, workload: Workload, reason: String) {
        self.update(workload, |tally| tally.unchecked = Some(reason));
    }

    /// Counts the result of a call, and backs off if the cluster has failed it.
    pub(crate) async fn record(&self, workload: Workload, result: Result<(), Failure>) {
        let result = match result {
            Ok(()) => Ok(()),
            Err(Failure::Transaction(error)) => Err(error),
            Err(Failure::Violation(description)) => return self.violate(workload, description),
        };
        if self.update(workload, |tally| tally.count(result, self.now())) {
            self.sleep(BACKOFF).await;
        }
    }

    /// Runs one client, which repeats a step until the run is over.
    pub(crate) async fn repeat(
        &self,
        workload: Workload,
        mut step: impl AsyncFnMut(&mut StdRng) -> Result<(), Failure>,
    ) {
        let mut random = self.generator();
        while !self.is_over() {
            self.record(workload, step(&mut random).await).await;
        }
    }

    /// Makes a final check, and repeats it while the cluster fails its calls.
    pub(crate) async fn finish(
        &self,
        workload: Workload,
        mut check: impl AsyncFnMut() -> Result<(), Failure>,
    ) {
        loop {
            match check().await {
                Err(Failure::Transaction(error)) if self.is_out_of_time() => {
                    let reason = format!("the final state cannot be read: {error}");
                    return self.leave_unchecked(workload, reason);
                }
                failed @ Err(Failure::Transaction(_)) => self.record(workload, failed).await,
                result => return self.record(workload, result).await,
            }
        }
    }
}

impl From<yadkv_client::Error> for Failure {
    fn from(error: yadkv_client::Error) -> Self {
        Self::Transaction(error.into())
    }
}

impl From<WatchError> for Failure {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::TooOld { reason, .. } => TransactionError::TooOld { reason }.into(),
            WatchError::Client(error) => error.into(),
        }
    }
}
