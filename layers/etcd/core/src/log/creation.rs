//! Creates a log, in a keyspace that PD has marked first.
//!
//! The stores and jobs refuse other writers in a **marked** keyspace, so no foreign row can get among the log's. A marked
//! keyspace that is empty has lost its log, and gets no new one. To tell that from a creation that was interrupted after
//! the mark, the creator first writes a **placeholder**, which lies outside the log:
//!
//! | step | the keyspace has | marked | the next front or import |
//! |---|---|---|---|
//! | The keyspace is new. | nothing | no | writes the placeholder |
//! | The creator finds no other data. | the placeholder | no | asks for the mark |
//! | PD commits the mark. | the placeholder | yes | waits for the stores, and writes the first head |
//! | One transaction replaces the placeholder. | the first head | yes | loads the log |
//! | A disaster recovery loses the log. | nothing | yes | stops |

use super::head::{Head, Secret};
use super::row::{RowKey, quote};
use super::storage::{END, Log, LogError, keys_only, last_row};
use crate::error::Fatal;
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Transaction, TransactionError};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::yadkvpb::{
    GetMetadataRequest, GetMetadataResponse, ReportFrontRequest, ReportFrontResponse,
};

/// The key of the placeholder. It is above [`END`], and its value is empty.
const PLACEHOLDER: &[u8] = b"\x01the log of etcd fronts is being created";
/// The number of requests for the mark after which the step fails as unavailable.
const MARK_ATTEMPTS_MAX: u32 = 200;
/// The time in which the stores learn of a mark. Each asks PD once a second.
const MARK_SPREAD: Duration = Duration::from_millis(1500);

/// What a keyspace without foreign data has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    Nothing,
    Placeholder,
    Log,
}

impl Log {
    /// Marks the keyspace and writes the first head, unless it has a log.
    pub(crate) async fn create(
        &self,
        runtime: &dyn Runtime,
        secret: Secret,
    ) -> Result<(), LogError> {
        // The mark is read before the keys. If it exists, the snapshot therefore has the placeholder or the log.
        let was_marked = self.is_marked().await?;
        let transaction = self.transactions.begin().await?;
        match self.contents(&transaction, was_marked).await? {
            Contents::Log => return Ok(()),
            Contents::Placeholder => {}
            // A new log would use the lost one's revisions again, and have none of its users.
            Contents::Nothing if was_marked => return Err(Fatal::Lost.into()),
            Contents::Nothing => {
                transaction.insert(PLACEHOLDER, "")?;
                commit_unless_outrun(transaction).await?;
            }
        }
        self.mark(runtime).await?;
        runtime.sleep(MARK_SPREAD).await;
        // Another application may have written until the stores knew the mark, so its keys are looked for again.
        let transaction = self.transactions.begin().await?;
        if self.contents(&transaction, true).await? == Contents::Log {
            return Ok(());
        }
        let start = transaction.start().await?;
        let mut head = Head::first(start, self.home, secret);
        let (_, epoch) = self.versions_of(head.key).await?;
        head.region_version = epoch.version;
        transaction.delete_existing(PLACEHOLDER)?;
        // A log that was created after the scan has written this key, even if it has deleted it again.
        transaction.insert(RowKey::of_head(head.key), head.encode_value(start))?;
        commit_unless_outrun(transaction).await
    }

    /// Fails if the keyspace has no log, but another application's keys.
    async fn contents(
        &self,
        transaction: &Transaction,
        is_marked: bool,
    ) -> Result<Contents, LogError> {
        // That application can write no more once the keyspace is marked, so it needs other advice.
        let other_data = |key: &[u8]| {
            if is_marked {
                Fatal::OtherDataSinceMark(quote(key))
            } else {
                Fatal::OtherData(quote(key))
            }
        };
        if let Some(last) = transaction.scan("", END, last_row(true)).try_next().await? {
            // A key that is no row means that the keyspace belongs to another application.
            RowKey::decode(&last.key)?;
            return Ok(Contents::Log);
        }
        // A mistyped keyspace name must not put a log among another application's keys, whether transactional or raw.
        let mut contents = Contents::Nothing;
        let mut keys = transaction.scan("", "", keys_only(Some(2)));
        while let Some(pair) = keys.try_next().await? {
            if pair.key != PLACEHOLDER {
                return Err(other_data(&pair.key).into());
            }
            contents = Contents::Placeholder;
        }
        let mut raw_keys = self.client.raw().scan("", "", keys_only(Some(1)));
        match raw_keys.try_next().await? {
            Some(first) => Err(other_data(&first.key).into()),
            None => Ok(contents),
        }
    }

    /// Asks PD to reserve the keyspace for fronts, and waits until it has.
    pub(crate) async fn mark(&self, runtime: &dyn Runtime) -> Result<(), LogError> {
        let keyspace_id = self.keyspace_id().await?;
        // PD never reserves the keyspace of the clients that name none.
        if keyspace_id == 0 {
            return Ok(());
        }
        let request = |header| {
            ReportFrontRequest {
                header,
                keyspace_id,
                status: None,
                is_stopping: true,
                wants_mark: true,
            }
            .into()
        };
        let admin = self.client.admin();
        let started = runtime.now();
        let mut backoff = Backoff::BRIEF;
        for _ in 0..MARK_ATTEMPTS_MAX {
            // PD responds before it has committed the mark, and a change of its leader can drop that.
            admin.ask::<ReportFrontResponse>("mark", request).await?;
            if self.is_marked().await? {
                return Ok(());
            }
            runtime.sleep(backoff.delay(runtime.random())).await;
        }
        let error = yadkv_client::Error::Unavailable {
            call: "mark",
            waited: runtime.now().since(started),
            attempts: MARK_ATTEMPTS_MAX,
            last: "PD has not reserved the keyspace for etcd fronts".into(),
        };
        Err(error.into())
    }

    async fn is_marked(&self) -> Result<bool, LogError> {
        let request = |header| {
            GetMetadataRequest {
                header,
                with_policy: false,
            }
            .into()
        };
        let admin = self.client.admin();
        let found = admin
            .ask::<GetMetadataResponse>("keyspaces", request)
            .await?;
        let keyspaces = found.metadata.unwrap_or_default().keyspaces;
        Ok(keyspaces
            .iter()
            .any(|one| one.name == self.keyspace && one.is_etcd))
    }
}

/// Commits a step of the creation. A conflict means that another creator has taken the same step.
async fn commit_unless_outrun(transaction: Transaction) -> Result<(), LogError> {
    match transaction.commit().await {
        Ok(_) | Err(TransactionError::Conflict { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
