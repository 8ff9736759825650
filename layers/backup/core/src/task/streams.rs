//! The watches that a process keeps open between two tasks.
//!
//! A new watch of transactional keys scans every region that has changed, which a continuous backup cannot
//! afford for each interval. Losing a kept watch costs only that scan.

use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::watch::Watch;
use yadkv_proto::ts::Ts;

/// The time after which an unused watch is dropped. The stores forget its sessions by then.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The number of kept watches. Further ones are dropped.
const STREAMS_MAX: usize = 512;

pub(super) struct Stream {
    pub(super) watch: Watch,
    /// The watch's last checkpoint.
    pub(super) checkpoint: Ts,
}

/// The watches by a random id, which changes with each task. Only the coordinator that got the last
/// response, and so knows all files of a watch, can continue it.
#[derive(Default)]
pub struct Streams(Mutex<BTreeMap<u64, Stream>>);

impl Streams {
    pub(super) fn take(&self, id: u64) -> Option<Stream> {
        self.0.lock().remove(&id)
    }

    /// Keeps a watch, and returns its id or 0.
    pub(super) fn park(self: &Arc<Self>, runtime: &Arc<dyn Runtime>, stream: Stream) -> u64 {
        let id = runtime.random().max(1);
        if self.0.lock().len() >= STREAMS_MAX {
            return 0;
        }
        self.0.lock().insert(id, stream);
        let streams = Arc::downgrade(self);
        let expire = move |()| drop(streams.upgrade().and_then(|streams| streams.take(id)));
        runtime.spawn(runtime.sleep(IDLE_MAX).map(expire).boxed());
        id
    }
}
