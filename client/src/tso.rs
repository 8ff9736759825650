//! The timestamp oracle (TSO) client, which batches concurrent requests.
//!
//! Callers join a queue. One task requests a block of timestamps for all of them and distributes it
//! in arrival order. Only one request is in flight, so blocks cannot be reordered. A block that is
//! not above the previous one is reported as an error and never used.

use crate::error::{Error, Result, STALLED};
use crate::options::Options;
use crate::routing::pd::PdClient;
use crate::routing::retry::{Effect, RetryBudget};
use crate::runtime::Runtime;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::pdpb;
use yadkv_proto::time::{Moment, ts_delta};
use yadkv_proto::ts::LOGICAL_BITS;

/// The queue's capacity. Further callers fail immediately.
const WAITING_MAX: usize = 65_536;

/// Far below the 2^18 timestamps of one millisecond, so that one client cannot starve the others.
const BLOCK_MAX: usize = 10_000;

/// The time beyond the timeout for which a caller waits for the drain task's own error.
const GRACE: Duration = Duration::from_millis(100);
/// The number of drain tasks whose loss a caller survives.
const DRAINS_MAX: usize = 3;

const CALL: &str = "timestamp";

/// A unique, strictly increasing timestamp from PD's timestamp oracle.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
/// let before = client.timestamp().await?;
/// let after = client.timestamp().await?;
/// assert!(before < after);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    /// Milliseconds since the Unix epoch, by PD's clock.
    pub physical_ms: u64,
    /// A counter within the millisecond, below 2^18.
    pub logical: u64,
}

impl Timestamp {
    /// Packs the timestamp into one integer, preserving order.
    ///
    /// ```
    /// use yadkv_client::Timestamp;
    ///
    /// let one = Timestamp { physical_ms: 1_700_000_000_000, logical: 5 };
    /// assert_eq!(Timestamp::from_version(one.version()), one);
    /// ```
    pub fn version(self) -> u64 {
        self.physical_ms << LOGICAL_BITS | self.logical
    }

    /// Unpacks the result of [`Timestamp::version`].
    ///
    /// ```
    /// assert_eq!(yadkv_client::Timestamp::from_version((7 << 18) + 3).logical, 3);
    /// ```
    pub fn from_version(version: u64) -> Self {
        Self {
            physical_ms: version >> LOGICAL_BITS,
            logical: version & ((1 << LOGICAL_BITS) - 1),
        }
    }
}

type Reply = oneshot::Sender<Result<Timestamp>>;

pub(crate) struct Tso {
    runtime: Arc<dyn Runtime>,
    pd: Arc<PdClient>,
    options: Options,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Reply>,
    is_draining: bool,
    /// The greatest timestamp returned so far.
    last: u64,
    /// The time at which it arrived.
    last_at: Option<Moment>,
    /// The error of the last block, if that has failed.
    last_error: Option<Error>,
}

/// The task that serves the queue. If its runtime drops it, the callers must not wait for it.
struct DrainTask {
    tso: Arc<Tso>,
    has_finished: bool,
}

impl DrainTask {
    async fn run(mut self) {
        self.tso.drain().await;
        self.has_finished = true;
    }
}

impl Drop for DrainTask {
    fn drop(&mut self) {
        if self.has_finished {
            return;
        }
        let mut state = self.tso.state.lock();
        state.is_draining = false;
        let waiting = std::mem::take(&mut state.waiting);
        // Dropping a reply wakes its caller, which takes the lock.
        drop(state);
        drop(waiting);
    }
}

impl Tso {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, pd: Arc<PdClient>, options: Options) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            pd,
            options,
            state: Mutex::new(State::default()),
        })
    }

    pub(crate) async fn timestamp(self: &Arc<Self>) -> Result<Timestamp> {
        // The drain task usually replies in time, with the cause. It does not if the caller has queued behind a block
        // that fails, or if nobody runs the task.
        let patience = self.options.timeout.saturating_add(GRACE);
        let mut overdue = self.runtime.sleep(patience);
        for _ in 0..DRAINS_MAX {
            match select(self.enqueue()?, &mut overdue).await {
                Either::Left((Ok(result), _)) => return result,
                // The task's runtime has shut down, and another one can take over.
                Either::Left((Err(oneshot::Canceled), _)) => {}
                Either::Right(_) => {
                    let last = self.state.lock().last_error.clone();
                    return Err(last.unwrap_or_else(|| self.unavailable(STALLED, patience)));
                }
            }
        }
        Err(self.unavailable("the client is shutting down", Duration::ZERO))
    }

    /// Joins the queue, and starts a task for it unless there is one.
    fn enqueue(self: &Arc<Self>) -> Result<oneshot::Receiver<Result<Timestamp>>> {
        let (reply, answer) = oneshot::channel();
        let start = {
            let mut state = self.state.lock();
            if state.waiting.len() >= WAITING_MAX {
                return Err(self.unavailable("too many tasks wait for timestamps", Duration::ZERO));
            }
            state.waiting.push_back(reply);
            !std::mem::replace(&mut state.is_draining, true)
        };
        if start {
            let task = DrainTask {
                tso: self.clone(),
                has_finished: false,
            };
            self.runtime.spawn(task.run().boxed());
        }
        Ok(answer)
    }

    /// Returns a timestamp of about `age` ago. It is never above one that PD has issued.
    pub(crate) async fn ago(self: &Arc<Self>, age: Duration) -> Result<Timestamp> {
        let known = {
            let state = self.state.lock();
            state
                .last_at
                .and_then(|at| age.checked_sub(self.runtime.now().since(at)))
                .map(|rest| (state.last, rest))
        };
        let (ts, rest) = match known {
            Some(known) => known,
            None => (self.timestamp().await?.version(), age),
        };
        Ok(Timestamp::from_version(ts.saturating_sub(ts_delta(rest))))
    }

    fn unavailable(&self, last: &str, waited: Duration) -> Error {
        Error::Unavailable {
            call: CALL,
            waited,
            attempts: 0,
            last: last.to_owned(),
        }
    }

    async fn drain(&self) {
        loop {
            let waiting: Vec<Reply> = {
                let mut state = self.state.lock();
                state.waiting.retain(|reply| !reply.is_canceled());
                if state.waiting.is_empty() {
                    state.is_draining = false;
                    return;
                }
                let count = state.waiting.len().min(BLOCK_MAX);
                state.waiting.drain(..count).collect()
            };
            match self.request_block(waiting.len()).await {
                Ok(first) => {
                    for (offset, reply) in waiting.into_iter().enumerate() {
                        let timestamp = Timestamp::from_version(first + offset as u64);
                        // The caller may have been cancelled.
                        let _ = reply.send(Ok(timestamp));
                    }
                }
                Err(error) => {
                    self.state.lock().last_error = Some(error.clone());
                    for reply in waiting {
                        let _ = reply.send(Err(error.clone()));
                    }
                }
            }
        }
    }

    /// Requests `count` timestamps and returns the first.
    async fn request_block(&self, count: usize) -> Result<u64> {
        let mut budget = RetryBudget::new(&self.runtime, &self.options, CALL, Effect::Read);
        let request = |header| pdpb::TsoRequest {
            header,
            count: count as u32,
            ..Default::default()
        };
        let response: pdpb::TsoResponse = self
            .pd
            .call(&mut budget, |header| request(header).into())
            .await?
            .map_err(|error| budget.refused(error.message))?;
        let last = response.timestamp.unwrap_or_default();
        let (Ok(physical_ms), Ok(logical)) =
            (u64::try_from(last.physical), u64::try_from(last.logical))
        else {
            return Err(budget.refused("the timestamp is negative"));
        };
        if logical + 1 < count as u64 || response.count as usize != count {
            return Err(budget.refused("the block of timestamps has the wrong size"));
        }
        let last = Timestamp {
            physical_ms,
            logical,
        }
        .version();
        let first = last - (count as u64 - 1);
        let mut state = self.state.lock();
        if first <= state.last {
            return Err(Error::TimestampFallback {
                before: state.last,
                now: first,
            });
        }
        state.last = last;
        state.last_error = None;
        state.last_at = Some(self.runtime.now());
        Ok(first)
    }
}
