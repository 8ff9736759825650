//! Raw scans among deleted keys, while a writer moves a marker through them.
//!
//! The writer puts a new marker and only then deletes the old one, so a marker exists at every moment. A scan that finds
//! none has combined two states of its range. The linearizability checker cannot see that, because it judges each key
//! on its own.
//!
//! A scan is not atomic across regions. Each marker therefore lies further along the scan's direction than the one
//! before it, and so cannot move into the part that the scan has passed.

use super::ClientTask;
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_client::{RawClient, ScanOptions};

/// The number of moves after which the writer deletes the keys at both ends of its range again, because an engine
/// forgets its tombstones.
const MOVES_PER_SWEEP: u64 = 32;

/// A range of raw keys with one moving marker. Its clones share their progress.
#[derive(Clone)]
pub struct Markers {
    prefix: &'static str,
    /// True if the range is scanned in reverse.
    reverse: bool,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The number of the last marker whose put was acknowledged. The first has the number 1.
    pub marker: u64,
    /// The number of scans that were checked.
    pub scans: u64,
}

impl Markers {
    pub fn new(prefix: &'static str, reverse: bool) -> Self {
        Self {
            prefix,
            reverse,
            progress: Arc::default(),
        }
    }

    pub fn progress(&self) -> Progress {
        *self.progress.lock()
    }

    fn key(&self, marker: u64) -> String {
        let position = if self.reverse {
            u64::MAX - marker
        } else {
            marker
        };
        format!("{}{position:020}", self.prefix)
    }

    /// Moves the marker until the workload is stopped.
    pub async fn write(self, mut task: ClientTask) {
        let raw = task.connect(|| task.runtime()).await.raw();
        let mut marker = 0;
        while !task.history.lock().stop {
            // A deletion that fails leaves an old marker or fewer tombstones, and neither hides the newest marker.
            if marker % MOVES_PER_SWEEP == 0 {
                let _ = raw.batch_delete([self.key(0), self.key(u64::MAX)]).await;
            }
            if raw.put(self.key(marker + 1), "marker").await.is_ok() {
                marker += 1;
                self.progress.lock().marker = marker;
                let _ = raw.delete(self.key(marker - 1)).await;
            }
            let pause = task.random.between(1, 10);
            task.sleep(pause).await;
        }
        task.history.lock().working -= 1;
    }

    /// Scans the range until the workload is stopped.
    pub async fn scan(self, mut task: ClientTask) {
        let raw = task.connect(|| task.runtime()).await.raw();
        while !task.history.lock().stop {
            if let Err(violation) = self.check(&raw).await {
                task.scheduler.lock().violated(violation);
            }
            let pause = task.random.between(1, 10);
            task.sleep(pause).await;
        }
        task.history.lock().working -= 1;
    }

    /// Checks that a scan finds the marker that was the last at its start, or a later one.
    async fn check(&self, raw: &RawClient) -> Result<(), String> {
        let acknowledged = self.progress().marker;
        if acknowledged == 0 {
            return Ok(());
        }
        let options = ScanOptions {
            reverse: self.reverse,
            ..ScanOptions::default()
        };
        let end = format!("{}~", self.prefix);
        let pairs = match raw.scan_all(self.prefix, end, options).await {
            Ok(pairs) => pairs,
            Err(yadkv_client::Error::Unavailable { .. }) => return Ok(()),
            Err(error) => return Err(format!("a scan of {} fails: {error}", self.prefix)),
        };
        self.progress.lock().scans += 1;
        let oldest = self.key(acknowledged);
        let is_current = |key: &[u8]| {
            if self.reverse {
                key <= oldest.as_bytes()
            } else {
                key >= oldest.as_bytes()
            }
        };
        if pairs.iter().any(|pair| is_current(&pair.key)) {
            return Ok(());
        }
        Err(format!(
            "a scan of {} misses the marker, although number {acknowledged} was put before it began",
            self.prefix
        ))
    }
}
