//! The threads that drive the raftstore. Start with [`worker`].
//!
//! Full channels cannot deadlock, because a worker never blocks on one: apply tasks fall back to
//! the log, reads are rejected, and other tasks are dropped. Only apply blocks, on the peer
//! lifecycle thread, and their results return through a mailbox that cannot fill up.
//!
//! A thread reports an engine error to [`Failure`], which stops the node.

pub mod apply;
pub mod digests;
pub mod flush;
pub mod heartbeat_buffer;
pub mod level0;
pub mod log_sync;
pub mod peer_lifecycle;
pub mod reclaim;
pub mod size_check;
pub mod worker;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The longest time for which a waiting thread does not check for shutdown.
const STOP_POLL: Duration = Duration::from_millis(200);

/// The first fatal error of any thread; setting it stops the node.
#[derive(Clone, Debug, Default)]
pub struct Failure {
    first: Arc<OnceLock<String>>,
    /// Cancelled on a failure or shutdown.
    pub stop: CancellationToken,
}

impl Failure {
    /// Records a fatal error and stops the node.
    pub fn report(&self, what: &str, error: &dyn std::fmt::Display) {
        tracing::error!(%error, "{what} stopped");
        self.first.get_or_init(|| format!("{what}: {error}"));
        self.stop.cancel();
    }

    /// Returns whether a thread has failed. Its pending requests then get no response.
    pub fn has_failed(&self) -> bool {
        self.first.get().is_some()
    }

    /// Blocks for `time`. Returns false as soon as the node is stopping.
    fn sleep(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        while !self.stop.is_cancelled() {
            match end.checked_duration_since(Instant::now()) {
                Some(left) => std::thread::sleep(left.min(STOP_POLL)),
                None => return true,
            }
        }
        false
    }

    /// Returns the first error.
    pub fn reason(&self) -> Option<String> {
        self.first.get().cloned()
    }
}
