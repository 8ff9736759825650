//! Closed-loop writers that measure their stalls while servers fail or restart. No write may fail.
//!
//! [`Writers::begin`] starts a measurement, [`Writers::gaps`] returns its result, and
//! [`Writers::end`] verifies every acknowledged write.

use crate::clients::{Clients, Reporter};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::Cluster;

const WRITERS: u32 = 64;
/// The number of acknowledged writes after which a writer counts as recovered.
const PROGRESS_MIN: u64 = 20;

/// Running writers.
pub(crate) struct Writers {
    runtime: Runtime,
    raw: RawClient,
    /// Each client returns its number of acknowledged writes.
    clients: Clients<u64>,
}

impl Writers {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
        let raw = runtime
            .block_on(connecting)
            .expect("the cluster is available");
        let raw = raw.raw();
        let mut clients = Clients::default();
        for number in 0..WRITERS {
            clients.spawn(&runtime, |reporter| write(raw.clone(), number, reporter));
        }
        Self {
            runtime,
            raw,
            clients,
        }
    }

    /// Resets the recorded stalls.
    pub(crate) fn begin(&self) {
        self.clients.reset_gaps();
    }

    /// Waits until every writer has made progress.
    pub(crate) fn wait_for_progress(&self, when: &str) {
        self.clients.wait_for_progress(PROGRESS_MIN, when);
    }

    /// Returns each writer's longest stall since [`Self::begin`], in seconds.
    pub(crate) fn gaps(&self) -> Vec<f64> {
        self.clients.gaps()
    }

    /// Stops the writers and reads back every acknowledged write.
    pub(crate) fn end(self) {
        for (number, written) in (0..).zip(self.clients.stop(&self.runtime)) {
            self.runtime
                .block_on(read_back(self.raw.clone(), number, written));
        }
    }
}

/// Builds a key whose first two bytes send a writer's consecutive writes to different regions.
fn key(writer: u32, number: u64) -> Vec<u8> {
    let mut key = (writer as u16 * 1021)
        .wrapping_add((number as u16).wrapping_mul(2063))
        .to_be_bytes()
        .to_vec();
    key.extend(format!("w{writer:02}-{number:08}").into_bytes());
    key
}

/// Writes until it is stopped, and returns the number of acknowledged writes.
async fn write(raw: RawClient, writer: u32, mut reporter: Reporter) -> u64 {
    let mut number = 0;
    while reporter.is_running() {
        raw.put(key(writer, number), number.to_string())
            .await
            .expect("no request fails");
        reporter.responded();
        number += 1;
    }
    number
}

async fn read_back(raw: RawClient, writer: u32, written: u64) {
    let numbers: Vec<u64> = (0..written).collect();
    for some in numbers.chunks(1000) {
        let keys = some.iter().map(|number| key(writer, *number));
        let values = raw.batch_get(keys).await.expect("the cluster is available");
        for (number, value) in some.iter().zip(values) {
            let expected = number.to_string();
            assert_eq!(
                value.as_deref(),
                Some(expected.as_bytes()),
                "acknowledged write {number} of writer {writer}"
            );
        }
    }
}
