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
pub mod log_sync;
pub mod peer_lifecycle;
pub mod size_check;
pub mod worker;

use parking_lot::Mutex;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The first fatal error of any thread; setting it stops the node.
#[derive(Clone, Debug, Default)]
pub struct Failure {
    first: Arc<Mutex<Option<String>>>,
    /// Cancelled on a failure or shutdown.
    pub stop: CancellationToken,
}

impl Failure {
    /// Records a fatal error and stops the node.
    pub fn report(&self, what: &str, error: &dyn std::fmt::Display) {
        tracing::error!(%error, "{what} stopped");
        self.first
            .lock()
            .get_or_insert_with(|| format!("{what}: {error}"));
        self.stop.cancel();
    }

    /// Returns whether a thread has failed. Its pending requests then get no response.
    pub fn has_failed(&self) -> bool {
        self.first.lock().is_some()
    }

    /// Takes the first error.
    pub fn take(&self) -> Option<String> {
        self.first.lock().take()
    }
}
