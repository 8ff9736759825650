//! Connects the clients of the workload with its [`Model`].

use super::keys::Keys;
use super::model::{Model, Read, Violation};
use super::versions::ReadTime;
use crate::bank::Failure;
use crate::query::{Observation, Query, Source};
use crate::session::Session;
use crate::tally::Workload;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{Client, Error, Isolation, Snapshot, Timestamp, TransactionClient};
use yadkv_proto::ts::Ts;

/// The time between two looks at a model for which a client waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the writers, the readers and the watcher share.
pub(super) struct Checker {
    pub(super) session: Arc<Session>,
    client: Client,
    pub(super) transactions: TransactionClient,
    pub(super) keys: Keys,
    pub(super) model: Mutex<Model>,
    /// False on TiKV, which has no transactional TTLs and closes no timestamps for this SDK.
    pub(super) is_yadkv: bool,
}

impl Checker {
    pub(super) fn new(session: Arc<Session>, client: Client, run: u64, is_yadkv: bool) -> Self {
        let mut model = Model::default();
        model.note_timestamp(Ts(run));
        Self {
            session,
            // A serializable transaction that scans these busy keys would hardly ever commit.
            transactions: client.transactions().with_isolation(Isolation::Snapshot),
            client,
            keys: Keys::new(run),
            model: Mutex::new(model),
            is_yadkv,
        }
    }

    /// Gets a timestamp from PD.
    pub(super) async fn now(&self) -> Result<Ts, Error> {
        Ok(self.note_timestamp(self.client.timestamp().await?))
    }

    /// Tells the model of a timestamp that PD has issued.
    pub(super) fn note_timestamp(&self, timestamp: Timestamp) -> Ts {
        let ts = Ts(timestamp.version());
        self.model.lock().note_timestamp(ts);
        ts
    }

    /// Waits until the model fulfils a condition, or the run is over.
    pub(super) async fn wait_until(&self, holds: impl Fn(&Model) -> bool) {
        while !holds(&self.model.lock()) && !self.session.is_over() {
            self.session.sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn snapshot(&self, at: Ts) -> Snapshot {
        self.transactions.snapshot(Timestamp::from_version(at.0))
    }

    /// Makes a read in a new snapshot.
    pub(super) async fn read_now(&self, query: Query) -> Result<(), Failure> {
        let now = self.now().await?;
        let source = Source::Snapshot(self.snapshot(now));
        self.read(query, &source, "a snapshot", now).await
    }

    /// Makes a read that must show the snapshot at a timestamp. `reader` names its source in a report.
    pub(super) async fn read(
        &self,
        query: Query,
        source: &Source,
        reader: &str,
        at: Ts,
    ) -> Result<(), Failure> {
        let mut observation = match query.run(source).await {
            Err(Failure::Violation(fault)) => {
                return Err(Failure::Violation(format!(
                    "in {reader} at timestamp {at}, {fault}"
                )));
            }
            result => result?,
        };
        observation.description = format!("in {reader}, {}", observation.description);
        self.submit(Workload::TxnRead, observation, ReadTime::At(at));
        Ok(())
    }

    /// Hands a read that has just returned to the model, which may check it only later.
    pub(super) fn submit(&self, workload: Workload, mut observation: Observation, time: ReadTime) {
        observation.found.retain(|(key, _)| self.keys.is_own(key));
        let violations = self.model.lock().add_read(Read {
            workload,
            observation,
            time,
        });
        self.report(violations);
    }

    /// Reports violations, which may be those of other clients' reads.
    pub(super) fn report(&self, violations: Vec<Violation>) {
        for violation in violations {
            self.session
                .violate(violation.workload, violation.description);
        }
    }
}
