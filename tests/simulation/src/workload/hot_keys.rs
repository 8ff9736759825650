//! Many tasks that use the same few keys without a pause, so that stores form groups and `retry` escalates.
//!
//! Registers get blind writes, which [`crate::check::registers`] checks. Counters are incremented through `retry`.
//! While faults last, some connections break with a request on its way. Once the cluster is calm, a call that fails or
//! needs a third attempt is starving.

use super::ClientTask;
use super::counters::number;
use super::intercept::StoreCall;
use crate::check::counters;
use crate::history::Counts;
use crate::history::bank::TxnOutcome;
use crate::history::registers::{Read, Write};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{
    Isolation, Transaction, TransactionClient, TransactionError, TransactionResult,
};
use yadkv_proto::api::StoreRequest;

/// Two keys of one region.
const REGISTERS: [&str; 2] = ["b", "c"];
/// The counters that are incremented together: one that commits with 1PC, and two in different regions.
const COUNTERS: [&[&str]; 2] = [&["e"], &["d", "r"]];
const BREAK_PERMILLE: u64 = 100;

/// The state of the cluster, as the scenario has set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Faults,
    /// The faults are healed, but their locks and delayed requests may remain.
    Healing,
    Calm,
}

/// What the tasks share.
#[derive(Default)]
pub struct HotKeys {
    pub phase: Phase,
    /// The calls that have succeeded in a calm cluster at their second attempt.
    pub escalated: usize,
    increments: [Increments; COUNTERS.len()],
}

#[derive(Default)]
struct Increments {
    counts: Counts,
    /// The values that the acknowledged transactions have written.
    written: BTreeSet<u64>,
}

/// A task's connection.
pub struct HotClient {
    task: ClientTask,
    client: TransactionClient,
    shared: Arc<Mutex<HotKeys>>,
}

impl ClientTask {
    pub async fn hot_client(mut self, shared: Arc<Mutex<HotKeys>>) -> HotClient {
        let random = Mutex::new(crate::random::Random::new(self.random.draw()));
        let state = shared.clone();
        let hook = move |call: StoreCall| {
            let mut random = random.lock();
            let breaks = state.lock().phase == Phase::Faults
                && matches!(call.request, StoreRequest::KvPrewrite(_))
                && random.chance(BREAK_PERMILLE);
            let delay = if random.chance(800) {
                Duration::ZERO
            } else {
                random.millis(1, 1500)
            };
            async move {
                if breaks {
                    call.detach(delay)
                } else {
                    call.send().await
                }
            }
        };
        let client = self.intercepted(hook).await;
        HotClient {
            task: self,
            client,
            shared,
        }
    }
}

impl HotClient {
    /// Pauses briefly, and returns false once the workload is stopped and the task's locks are gone.
    async fn goes_on(&mut self) -> bool {
        let pause = self.task.random.between(0, 20);
        self.task.sleep(pause).await;
        if !self.task.history.lock().stop {
            return true;
        }
        // Tasks from the time of the faults have failed, and the scenario looks for what is left.
        let _ = self
            .client
            .wait_for_background(Duration::from_secs(10))
            .await;
        self.task.history.lock().working -= 1;
        false
    }

    fn violated(&self, violation: String) {
        self.task.scheduler.lock().violated(violation);
    }

    /// Runs work through `retry`, and checks that it does not starve.
    async fn retry<T, F: Future<Output = TransactionResult<T>>>(
        &self,
        client: &TransactionClient,
        work: impl Fn(Transaction) -> F,
    ) -> TransactionResult<T> {
        let is_calm = self.shared.lock().phase == Phase::Calm;
        let mut attempts = 0;
        let counted = |transaction| {
            attempts += 1;
            work(transaction)
        };
        let done = client.retry(counted).await;
        if is_calm {
            if done.is_err() || attempts > 2 {
                let error = done.as_ref().err();
                self.violated(format!(
                    "a call starves in a calm cluster: {attempts} attempts, {error:?}"
                ));
            }
            self.shared.lock().escalated += usize::from(attempts == 2);
        }
        done
    }

    pub async fn write_blindly(mut self) {
        while self.goes_on().await {
            let count = if self.task.random.chance(800) {
                1
            } else {
                REGISTERS.len()
            };
            let keys = &REGISTERS[..count];
            let is_calm = self.shared.lock().phase == Phase::Calm;
            let (index, value) = {
                let mut history = self.task.history.lock();
                let value = history.value();
                let registers = &mut history.registers;
                registers.writes.push(Write {
                    keys: keys.to_vec(),
                    value: value.clone(),
                    acknowledged_ts: registers.acknowledged_ts(|_| true),
                    end: TxnOutcome::Unknown,
                });
                (registers.writes.len() - 1, value)
            };
            let write = async {
                let transaction = self.client.begin().await?;
                for key in keys {
                    transaction.put(*key, value.clone())?;
                }
                transaction.commit().await
            };
            let end = match write.await {
                Ok(commit) => TxnOutcome::Committed(commit.version()),
                Err(error) if is_calm => {
                    self.violated(format!("a blind write starves in a calm cluster: {error}"));
                    TxnOutcome::Unknown
                }
                Err(error) => self.task.ended(&error),
            };
            self.task.history.lock().registers.writes[index].end = end;
            // The writer must see its write at once, in both kinds of read.
            self.read(REGISTERS[0], Duration::ZERO).await;
        }
    }

    pub async fn read_registers(mut self) {
        while self.goes_on().await {
            let key = REGISTERS[usize::from(self.task.random.chance(200))];
            let delay = self.task.random.millis(0, 20);
            self.read(key, delay).await;
        }
    }

    /// Reads the latest value, or a snapshot that is `delay` old.
    async fn read(&mut self, key: &'static str, delay: Duration) {
        let has_key = |write: &Write| write.keys.contains(&key);
        let acknowledged_ts = self.task.history.lock().registers.acknowledged_ts(has_key);
        let is_latest = self.task.random.chance(300);
        let mut snapshot_ts = None;
        let read = async {
            if is_latest {
                return self.client.get(key).await;
            }
            let transaction = self.client.begin().await?;
            snapshot_ts = Some(transaction.start().await?.version());
            self.task.sleep(delay.as_millis() as u64).await;
            transaction.get(key).await
        };
        match read.await {
            Ok(value) => self.task.history.lock().registers.reads.push(Read {
                key,
                value,
                snapshot_ts,
                acknowledged_ts,
            }),
            Err(error) => {
                self.task.ended(&error);
            }
        }
    }

    /// Copies the hot register in serializable transactions, whose validation fails unless they lock it.
    pub async fn copy_register(mut self) {
        let client = self.client.with_isolation(Isolation::Serializable);
        while self.goes_on().await {
            let copy = |transaction: Transaction| async move {
                let value = transaction.get(REGISTERS[0]).await?;
                transaction.put("s", value.unwrap_or_default())
            };
            if let Err(error) = self.retry(&client, copy).await {
                self.task.ended(&error);
            }
            self.task.sleep(300).await;
        }
    }

    pub async fn increment(mut self, set: usize, isolation: Isolation) {
        let client = self.client.with_isolation(isolation);
        let scheduler = &self.task.scheduler.clone();
        while self.goes_on().await {
            let increment = |transaction: Transaction| async move {
                let found = read_counters(&transaction, set).await?;
                if let Err(violation) = counters::check(&found, None) {
                    scheduler.lock().violated(violation);
                }
                for key in COUNTERS[set] {
                    transaction.put(*key, (found[0] + 1).to_string())?;
                }
                Ok(found[0] + 1)
            };
            match self.retry(&client, increment).await {
                Ok(value) => {
                    let is_new = {
                        let increments = &mut self.shared.lock().increments[set];
                        increments.counts.committed += 1;
                        increments.written.insert(value)
                    };
                    if !is_new {
                        self.violated(format!("lost update: two transactions count to {value}"));
                    }
                }
                Err(TransactionError::Undetermined { .. }) => {
                    self.shared.lock().increments[set].counts.unknown += 1
                }
                Err(error) => {
                    self.task.ended(&error);
                }
            }
        }
    }

    /// Checks the final counters after all tasks have stopped.
    pub async fn verify_counters(self) -> Result<(), String> {
        for set in 0..COUNTERS.len() {
            let read = |transaction| async move { read_counters(&transaction, set).await };
            let found = self
                .client
                .retry(read)
                .await
                .map_err(|error| error.to_string())?;
            let counts = self.shared.lock().increments[set].counts;
            counters::check(&found, Some(counts))?;
        }
        Ok(())
    }
}

async fn read_counters(transaction: &Transaction, set: usize) -> TransactionResult<Vec<u64>> {
    let mut found = Vec::new();
    for key in COUNTERS[set] {
        found.push(number(transaction.get(*key).await?.as_ref()));
    }
    Ok(found)
}
