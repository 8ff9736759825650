//! The victim's clients. Each transaction sets all keys of a group to the same number, one above the last, so a
//! snapshot with different numbers shows a partial transaction. Some writers die in the middle of their commit.

use super::gate::Gate;
use super::{READER, Shared, WRITER};
use crate::world::World;
use bytes::Bytes;
use futures::future::{Either, select};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{DEFAULT_KEYSPACE, TransactionClient, TransactionResult};

/// The number of start timestamps that the hostile tenant can choose from.
const TIMESTAMPS_MAX: usize = 8;

/// Keys in two regions, which are always written together.
#[derive(Clone)]
struct Group {
    keyspace: &'static str,
    keys: [&'static str; 3],
    /// The highest number whose commit has been acknowledged.
    acknowledged: Arc<Mutex<u64>>,
}

pub(super) fn start(world: &mut World, writer: &Gate, reader: &Gate, shared: &Shared) {
    let groups = [
        (DEFAULT_KEYSPACE, ["aEVE", "pEVE1", "pEVE2"]),
        ("blog", ["EVE1", "EVE2", "EVE3"]),
    ];
    for (keyspace, keys) in groups {
        let group = Group {
            keyspace,
            keys,
            acknowledged: Arc::default(),
        };
        for _ in 0..2 {
            world.spawn(WRITER, group.clone().write(writer.clone(), shared.clone()));
        }
        world.spawn(READER, group.read(reader.clone(), shared.clone()));
    }
}

fn number(value: &Option<Bytes>) -> Option<u64> {
    match value {
        None => Some(0),
        Some(value) => std::str::from_utf8(value).ok()?.parse().ok(),
    }
}

impl Group {
    async fn write(self, gate: Gate, shared: Shared) {
        let client = gate.clone().connect(self.keyspace).await.transactions();
        loop {
            gate.sleep_up_to(100).await;
            // Conflicts and faults are expected. The readers check what a failed transaction leaves behind.
            if let Ok(Some(number)) = self.increment(&client, &gate, &shared).await {
                let mut acknowledged = self.acknowledged.lock();
                *acknowledged = number.max(*acknowledged);
                shared.lock().report.commits += 1;
            }
        }
    }

    /// Returns the new number, or `None` if the writer has died.
    async fn increment(
        &self,
        client: &TransactionClient,
        gate: &Gate,
        shared: &Shared,
    ) -> TransactionResult<Option<u64>> {
        let transaction = client.begin().await?;
        let start_ts = transaction.start().await?.version();
        {
            let timestamps = &mut shared.lock().timestamps;
            timestamps.push_front(start_ts);
            timestamps.truncate(TIMESTAMPS_MAX);
        }
        let last = if gate.random().is_multiple_of(3) {
            transaction.get_for_update(self.keys[0]).await?
        } else {
            transaction.get(self.keys[0]).await?
        };
        let next = number(&last).unwrap_or(0) + 1;
        for key in self.keys {
            transaction.put(key, next.to_string())?;
        }
        if !gate.random().is_multiple_of(12) {
            transaction.commit().await?;
            return Ok(Some(next));
        }
        let death = gate.sleep(Duration::from_micros(gate.random() % 8000));
        match select(pin!(transaction.commit()), death).await {
            Either::Left((committed, _)) => committed.map(|_| Some(next)),
            Either::Right(_) => Ok(None),
        }
    }

    async fn read(self, gate: Gate, shared: Shared) {
        let client = gate.clone().connect(self.keyspace).await.transactions();
        loop {
            gate.sleep_up_to(60).await;
            let acknowledged = *self.acknowledged.lock();
            let snapshot = async { client.begin().await?.batch_get(self.keys).await };
            let Ok(values) = snapshot.await else {
                continue;
            };
            let first = number(&values[0]);
            if first < Some(acknowledged) || values.iter().any(|value| number(value) != first) {
                gate.violated(format!(
                    "the victim reads {values:?} in keyspace {}, although {acknowledged} was acknowledged",
                    self.keyspace
                ));
            }
            shared.lock().report.snapshots += 1;
        }
    }
}
