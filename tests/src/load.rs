//! A background workload for tests that change a cluster while clients use it. Any client error
//! fails the test.
//!
//! Each key has a single writer, so every read must return that writer's last value. [`Load::stop`]
//! verifies all keys once more.

use crate::eventually;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use yadkv_client::RawClient;

/// The number of keys per writer.
const KEYS: u64 = 200;
/// The workload counts as stalled if it does not make the expected progress in this time.
const TIMEOUT: Duration = Duration::from_secs(30);

type Written = BTreeMap<String, String>;

/// Running writers.
pub struct Load {
    raw: RawClient,
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<Written>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    writes: AtomicU64,
}

impl Load {
    /// Starts the writers. `key` builds a key from a writer's index and a key index.
    pub fn start(raw: &RawClient, writers: u64, key: fn(u64, u64) -> String) -> Self {
        let shared = Arc::new(Shared::default());
        let spawn = |writer| tokio::spawn(write(shared.clone(), raw.clone(), writer, key));
        let writers = (0..writers).map(spawn).collect();
        Self {
            raw: raw.clone(),
            shared,
            writers,
        }
    }

    /// Waits for `more` writes.
    pub fn wait_for_progress(&self, more: u64, when: &str) {
        let target = self.shared.writes.load(Ordering::Relaxed) + more;
        eventually(&format!("writes continue {when}"), TIMEOUT, || {
            let failed = self.writers.iter().any(JoinHandle::is_finished);
            assert!(!failed, "a writer failed {when}");
            (self.shared.writes.load(Ordering::Relaxed) >= target).then_some(())
        });
    }

    /// Stops the writers, verifies their keys and returns the number of writes.
    pub async fn stop(self) -> u64 {
        self.shared.stop.store(true, Ordering::Relaxed);
        for writer in self.writers {
            let written = writer.await.expect("a writer sees no error");
            for (key, value) in written {
                let read = self.raw.get(key.clone()).await.expect("a read");
                assert_eq!(read.as_deref(), Some(value.as_bytes()), "{key}");
            }
        }
        self.shared.writes.load(Ordering::Relaxed)
    }
}

async fn write(
    shared: Arc<Shared>,
    raw: RawClient,
    writer: u64,
    key: fn(u64, u64) -> String,
) -> Written {
    let mut written = Written::new();
    let mut round = 0_u64;
    while !shared.stop.load(Ordering::Relaxed) {
        let (key, value) = (key(writer, round % KEYS), round.to_string());
        let put = raw.put(key.clone(), value.clone()).await;
        put.expect("no write fails");
        let read = raw.get(key.clone()).await.expect("no read fails");
        assert_eq!(read.as_deref(), Some(value.as_bytes()), "{key}");
        written.insert(key, value);
        shared.writes.fetch_add(1, Ordering::Relaxed);
        round += 1;
    }
    written
}
