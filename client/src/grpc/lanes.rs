//! The connections to one store.
//!
//! On either side, one task decodes all commands of a connection, and the store's task also serves those that its
//! caches can answer. One connection therefore cannot use more than a core or two. But commands are cheapest when they
//! share frames, so a further connection, or **lane**, is used only while all earlier ones are busy.
//!
//! Nothing may rely on the order of two commands in flight, which retries and unary calls do not keep either.

use super::connection::Connection;
use super::stream::BatchSender;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};
use yadkv_proto::tikvpb::BatchCommandsEmptyRequest;
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as Command;

/// A lane with this many commands in flight is busy. They fill a frame, so more would hardly make them cheaper.
const BUSY_COMMANDS: usize = 128;
/// A lane needs about two of the client's threads: one for its tasks, and one for its callers.
const THREADS_PER_LANE: usize = 2;
/// If all lanes are busy, a command takes the one with the fewest.
const LANES_MAX: usize = 8;
/// The timeout of a lane's probe, and the least time between two of them.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Lane {
    pub(super) connection: Arc<Connection>,
    pub(super) frames: BatchSender,
    probing: Arc<tokio::sync::Mutex<()>>,
}

impl Lane {
    fn new(handle: &Handle, connection: Connection) -> Self {
        let connection = Arc::new(connection);
        Self {
            frames: BatchSender::new(handle, connection.clone()),
            connection,
            probing: Arc::default(),
        }
    }

    /// Connects, and sends a command that does nothing.
    fn probe(&self, handle: &Handle) {
        let Ok(guard) = self.probing.clone().try_lock_owned() else {
            return;
        };
        let empty = Command::Empty(BatchCommandsEmptyRequest::default());
        let Ok(response) = self.frames.enqueue(empty, None) else {
            return;
        };
        handle.spawn(async move {
            let next = Instant::now() + PROBE_INTERVAL;
            // The stream notes a response itself. Without one, the lane stays unused.
            drop(response.within(PROBE_INTERVAL).await);
            sleep_until(next).await;
            drop(guard);
        });
    }
}

pub(super) struct Lanes {
    handle: Handle,
    /// It also has the unary calls.
    pub(super) first: Lane,
    further: Vec<OnceLock<Lane>>,
}

impl Lanes {
    pub(super) fn new(handle: &Handle, connection: Connection) -> Self {
        let count = (handle.metrics().num_workers() / THREADS_PER_LANE).min(LANES_MAX);
        Self {
            handle: handle.clone(),
            first: Lane::new(handle, connection),
            further: (1..count).map(|_| OnceLock::new()).collect(),
        }
    }

    /// Returns the lane for the next command.
    pub(super) fn choose(&self) -> &Lane {
        let mut best = &self.first;
        for slot in &self.further {
            if best.frames.in_flight() < BUSY_COMMANDS {
                break;
            }
            let another = || Lane::new(&self.handle, self.first.connection.another());
            let lane = slot.get_or_init(another);
            // A store at its limit of connections closes a new one, and the outcome of a write on it would be unknown.
            if !lane.frames.is_responding() {
                lane.probe(&self.handle);
                break;
            }
            if lane.frames.in_flight() < best.frames.in_flight() {
                best = lane;
            }
        }
        best
    }
}
