//! A background workload for tests that change a cluster while clients use it. Any client error
//! fails the test.
//!
//! Each key has a single writer, so every read must return that writer's last value. [`Load::stop`]
//! verifies all keys once more.

use crate::workers::{Control, Workers};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::RawClient;

/// The number of keys per writer.
const KEYS: u64 = 200;
/// The workload counts as stalled if it does not make the expected progress in this time.
const TIMEOUT: Duration = Duration::from_secs(30);

type Written = BTreeMap<String, String>;

/// Running writers.
pub struct Load {
    raw: RawClient,
    writers: Workers<Written>,
}

impl Load {
    /// Starts the writers. `key` builds a key from a writer's index and a key index.
    pub fn start(raw: &RawClient, writers: u64, key: fn(u64, u64) -> String) -> Self {
        let mut running = Workers::new(TIMEOUT);
        for writer in 0..writers {
            running.spawn(|control| write(control, raw.clone(), writer, key));
        }
        Self {
            raw: raw.clone(),
            writers: running,
        }
    }

    /// Replaces the time after which the workload counts as stalled.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.writers.timeout = timeout;
        self
    }

    /// Waits for `more` writes.
    pub fn wait_for_progress(&self, more: u64, when: &str) {
        self.writers.wait_for_progress(more, when);
    }

    /// Stops the writers, verifies their keys and returns the number of writes.
    pub async fn stop(mut self) -> u64 {
        for written in self.writers.stop().await {
            for (key, value) in written {
                let read = self.raw.get(key.clone()).await.expect("a read");
                assert_eq!(read.as_deref(), Some(value.as_bytes()), "{key}");
            }
        }
        self.writers.progress()
    }
}

async fn write(
    control: Arc<Control>,
    raw: RawClient,
    writer: u64,
    key: fn(u64, u64) -> String,
) -> Written {
    let mut written = Written::new();
    let mut round = 0_u64;
    while control.is_running() {
        let (key, value) = (key(writer, round % KEYS), round.to_string());
        let put = raw.put(key.clone(), value.clone()).await;
        put.expect("no write fails");
        let read = raw.get(key.clone()).await.expect("no read fails");
        assert_eq!(read.as_deref(), Some(value.as_bytes()), "{key}");
        written.insert(key, value);
        control.count();
        round += 1;
    }
    written
}
