//! The state that the threads of one run share.

use crate::mixed_clients::clients::Target;
use crate::mixed_clients::coverage::{Coverage, Event};
use crate::mixed_clients::history::History;
use crate::mixed_clients::workload::Group;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The longest time that a call may take. It covers an election and the wait for a dead client's locks, on a slow machine.
pub(crate) const CALL_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Working,
    /// The sessions finish their open transactions and begin no new ones.
    Paused,
    Stopped,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// For each session with an open transaction, a timestamp that is not above its start timestamp.
    pub(crate) open: BTreeMap<u64, u64>,
    /// The total length of the pauses. The groups do not advance in that time.
    pub(crate) paused: Duration,
    pub(crate) last_txn_id: u64,
    /// The highest commit timestamp that a client has acknowledged.
    pub(crate) acknowledged: u64,
    pub(crate) history: History,
    pub(crate) coverage: Coverage,
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) target: Target,
    pub(crate) seed: u64,
    pub(crate) began: Instant,
    state: Mutex<State>,
}

impl Run {
    pub(crate) fn new(target: Target, seed: u64) -> Self {
        Self {
            target,
            seed,
            began: Instant::now(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn count(&self, event: Event) {
        self.state().coverage.count(event);
    }

    pub(crate) fn current_group(&self) -> Group {
        let paused = self.state().paused;
        Group::at(self.began.elapsed() - paused)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state().phase == Phase::Stopped
    }

    /// Changes the phase, unless the run has stopped.
    pub(crate) fn enter(&self, phase: Phase) {
        let mut state = self.state();
        if state.phase != Phase::Stopped {
            state.phase = phase;
        }
    }
}

/// Stops the run when its thread ends, so that a panic in one thread ends the others too.
pub(crate) struct StopOnExit<'a>(pub(crate) &'a Run);

impl Drop for StopOnExit<'_> {
    fn drop(&mut self) {
        self.0.enter(Phase::Stopped);
    }
}

/// Runs the future on a runtime of its own. The tasks that it has spawned end with it, as those of a killed process do.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(future)
}

/// Awaits the call, and panics if it outlives the limit.
pub(crate) async fn within<T>(limit: Duration, what: &str, call: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(limit, call).await;
    result.unwrap_or_else(|_| panic!("a call took longer than {limit:?}: {what}"))
}
