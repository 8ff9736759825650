//! Reads and writes the log through the SDK.

use super::Batch;
use super::head::{Head, HeadKey};
use super::row::{Row, RowKey, quote};
use crate::error::Fatal;
use crate::ids::{Position, Term};
use crate::limits::TXN_OPERATIONS_MAX;
use crate::tasks::race;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use yadkv_client::runtime::Runtime;
use yadkv_client::watch::{Cursor, Watch, WatchError};
use yadkv_client::{
    Client, Isolation, ScanOptions, Timestamp, Transaction, TransactionClient, TransactionError,
    WhenFull,
};
use yadkv_proto::access::{DISK_FULL, OVER_STORAGE_QUOTA};
use yadkv_proto::limits::DEFAULT_ENTRY_BYTES;
use yadkv_proto::pdpb::{UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse};

/// The log's keys lie below this one. Text that someone writes into the keyspace by mistake does not.
pub(super) const END: Bytes = Bytes::from_static(&[1]);
/// The rows of a scan that are decoded together. Their deletions and auth rows share one request for values.
const SCAN_ROWS: usize = 4096;
/// The most rows after a head whose locks one call resolves. No batch has that many.
const RESOLVED_ROWS_MAX: usize = 2 * TXN_OPERATIONS_MAX;
/// A front's GC barrier expires this long after its last renewal.
const GC_BARRIER_TTL: Duration = Duration::from_secs(60);
/// The time between renewals of the GC barrier. It is first set after this time too, so a shorter scan sets none.
const GC_BARRIER_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// The stores are unavailable, or have refused the request. It may be repeated.
    #[error(transparent)]
    Stores(#[from] TransactionError),
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl From<yadkv_client::Error> for LogError {
    fn from(error: yadkv_client::Error) -> Self {
        Self::Stores(error.into())
    }
}

/// The ways in which a batch fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// The batch is not in the log, and never will be.
    #[error("another batch has replaced the head")]
    Outrun,
    /// The batch is not in the log and never will be, because the cluster was unavailable.
    #[error("{0}")]
    Unavailable(String),
    /// The batch is not in the log and never will be, for a reason that will not pass by itself, such as a lost grant.
    #[error("{0}")]
    Refused(String),
    /// The batch is not in the log and never will be, because a disk or the keyspace is full.
    #[error("{0}")]
    NoSpace(String),
    /// The batch may be in the log. If it is not, it can still commit until another batch replaces the head.
    #[error("{0}")]
    Undetermined(String),
}

impl AppendError {
    /// Classifies the failure of a step that has written nothing.
    pub(crate) fn before_commit(error: TransactionError) -> Self {
        match Self::from(error) {
            Self::Undetermined(reason) => Self::Unavailable(reason),
            other => other,
        }
    }
}

impl From<TransactionError> for AppendError {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Conflict { .. } | TransactionError::NotFound { .. } => Self::Outrun,
            TransactionError::TooOld { .. }
            | TransactionError::Client(yadkv_client::Error::Unavailable { .. }) => {
                Self::Unavailable(error.to_string())
            }
            TransactionError::Client(yadkv_client::Error::Refused { ref reason, .. })
                if reason.contains(DISK_FULL) || reason.contains(OVER_STORAGE_QUOTA) =>
            {
                Self::NoSpace(error.to_string())
            }
            TransactionError::Client(
                yadkv_client::Error::Refused { .. } | yadkv_client::Error::TooLarge { .. },
            ) => Self::Refused(error.to_string()),
            // Only an error that is known to leave no trace allows a request to be evaluated again.
            _ => Self::Undetermined(error.to_string()),
        }
    }
}

pub(super) fn keys_only(limit: Option<usize>) -> ScanOptions {
    ScanOptions {
        limit,
        reverse: false,
        keys_only: true,
    }
}

pub(super) fn last_row(keys_only: bool) -> ScanOptions {
    ScanOptions {
        limit: Some(1),
        reverse: true,
        keys_only,
    }
}

fn start_of(position: Position) -> Bytes {
    Bytes::copy_from_slice(&position.0.to_be_bytes())
}

fn as_head(key: &Bytes) -> Result<HeadKey, Fatal> {
    match RowKey::decode(key)? {
        RowKey::Head(head) => Ok(head),
        other => Err(Fatal::Corrupt(format!(
            "its last row, at {}, is not a head",
            other.position()
        ))),
    }
}

/// A transaction that has its start timestamp, and will commit the next batch.
pub(crate) struct Append {
    transaction: Transaction,
    pub(crate) start: Timestamp,
}

impl Append {
    /// Commits a batch and deletes the rows that it replaces, if `last` is still the head. Returns the commit timestamp.
    pub(crate) async fn commit(
        self,
        last: HeadKey,
        batch: &Batch,
        replaced: &[Bytes],
    ) -> Result<Timestamp, AppendError> {
        let transaction = self.transaction;
        // This is the fence. A rival batch that commits after this transaction's start conflicts on the old head, and
        // one that has committed before it has deleted that head, which fails the assertion.
        transaction.delete_existing(RowKey::of_head(last))?;
        for written in &batch.rows {
            let row = &written.row;
            transaction.put(row.encode_key(), row.encode_value(&written.value))?;
        }
        for key in replaced {
            transaction.delete(key.clone())?;
        }
        let head = &batch.head;
        // The head records the start timestamp, by which `check_original` tells it from a restored copy.
        transaction.put(RowKey::of_head(head.key), head.encode_value(self.start))?;
        Ok(transaction.commit().await?)
    }
}

pub(crate) struct Log {
    pub(super) client: Client,
    pub(super) transactions: TransactionClient,
    /// The same for the batches of a leader, which must not wait for a full disk, and for the writes that make room.
    impatient: TransactionClient,
    in_reserve: TransactionClient,
    pub(super) keyspace: String,
    /// See [`Head::home`].
    pub(crate) home: u64,
}

impl Log {
    pub(crate) fn new(client: Client, keyspace: &str) -> Self {
        // Every transaction that depends on the log writes its head, so none needs its reads validated.
        let transactions = client
            .transactions()
            .with_isolation(Isolation::Snapshot)
            .with_large_one_phase_commits();
        Self {
            home: xxh3_64_with_seed(keyspace.as_bytes(), client.cluster_id()),
            transactions: transactions.of_etcd_front(WhenFull::Wait),
            impatient: transactions.of_etcd_front(WhenFull::Fail),
            in_reserve: transactions.of_etcd_front(WhenFull::UseReserve),
            keyspace: keyspace.to_owned(),
            client,
        }
    }

    pub(crate) async fn now(&self) -> Result<Timestamp, yadkv_client::Error> {
        self.client.timestamp().await
    }

    /// Returns the size of the largest value that every store accepts in a row.
    pub(crate) async fn value_bytes_max(&self) -> Result<usize, LogError> {
        let stores = self.client.admin().stores(false).await?;
        let limits = stores.iter().map(|store| store.entry_bytes_max as usize);
        Ok(limits
            .filter(|bytes| *bytes != 0)
            .min()
            .unwrap_or(DEFAULT_ENTRY_BYTES))
    }

    pub(crate) async fn exists(&self) -> Result<bool, LogError> {
        let snapshot = self.transactions.snapshot(self.now().await?);
        let last = snapshot.scan("", END, last_row(true)).try_next().await?;
        Ok(last.is_some())
    }

    pub(crate) async fn begin(&self, when_full: WhenFull) -> Result<Append, AppendError> {
        let transactions = match when_full {
            WhenFull::Wait => &self.transactions,
            WhenFull::Fail => &self.impatient,
            WhenFull::UseReserve => &self.in_reserve,
        };
        let begun = async {
            let transaction = transactions.begin().await?;
            let start = transaction.start().await?;
            Ok(Append { transaction, start })
        };
        begun.await.map_err(AppendError::before_commit)
    }

    /// Returns the key of a head that is at least as new as every batch that has committed before the call.
    pub(crate) async fn last_head(&self) -> Result<HeadKey, LogError> {
        self.head_key_at(self.now().await?).await
    }

    pub(crate) async fn head_key_at(&self, timestamp: Timestamp) -> Result<HeadKey, LogError> {
        let snapshot = self.transactions.snapshot(timestamp);
        let last = snapshot.scan("", END, last_row(true)).try_next().await?;
        // Every batch writes a head as it deletes the old one, so only something other than a front can empty a log.
        Ok(as_head(&last.ok_or(Fatal::RolledBack)?.key)?)
    }

    pub(crate) async fn head_at(&self, timestamp: Timestamp) -> Result<Head, LogError> {
        let snapshot = self.transactions.snapshot(timestamp);
        let last = snapshot.scan("", END, last_row(false)).try_next().await?;
        let last = last.ok_or(Fatal::RolledBack)?;
        Ok(Head::decode(as_head(&last.key)?, &last.value)?)
    }

    /// Visits the rows before a head in order. `timestamp` is the snapshot in which that is the head.
    pub(crate) async fn scan(
        &self,
        timestamp: Timestamp,
        head: HeadKey,
        mut visit: impl FnMut(Row),
    ) -> Result<(), LogError> {
        let snapshot = self.transactions.snapshot(timestamp);
        let pairs = snapshot.scan("", start_of(head.position), keys_only(None));
        let mut pages = pairs.chunks(SCAN_ROWS);
        while let Some(page) = pages.next().await {
            let mut keys = Vec::with_capacity(page.len());
            let mut with_values = Vec::new();
            for pair in page {
                let pair = pair?;
                // If this was a row, the checks of the loaded index find that it is missing.
                let Ok(key) = RowKey::decode(&pair.key) else {
                    tracing::warn!(
                        key = quote(&pair.key),
                        "skipping a key that no front has written: delete it"
                    );
                    continue;
                };
                if matches!(key, RowKey::Deletion { .. } | RowKey::Auth(_)) {
                    with_values.push(pair.key);
                }
                keys.push(key);
            }
            let mut values = snapshot.batch_get(with_values).await?.into_iter();
            for key in keys {
                match key {
                    RowKey::Row(row) => visit(row),
                    RowKey::Deletion { position, revision } => {
                        // A missing value is refused as a malformed one.
                        let value = values.next().flatten().unwrap_or_default();
                        visit(Row::deletion(position, revision, value)?);
                    }
                    RowKey::Auth(position) => {
                        let value = values.next().flatten().unwrap_or_default();
                        visit(Row::auth(position, &value)?);
                    }
                    // Two heads could each be followed by a batch, so the fence would no longer exclude a second
                    // leader.
                    RowKey::Head(second) => {
                        let reason = format!("it has a second head at {}", second.position);
                        return Err(Fatal::Corrupt(reason).into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Keeps GC from passing a snapshot while `work` reads it.
    pub(crate) async fn protect<T>(
        &self,
        runtime: &dyn Runtime,
        name: &str,
        timestamp: Timestamp,
        work: impl Future<Output = T>,
    ) -> T {
        let renewals = async {
            loop {
                runtime.sleep(GC_BARRIER_INTERVAL).await;
                let request = |header| {
                    let request = UpdateServiceGcSafePointRequest {
                        header,
                        service_id: name.to_owned().into(),
                        ttl: GC_BARRIER_TTL.as_secs() as i64,
                        safe_point: timestamp.version(),
                    };
                    request.into()
                };
                let admin = self.client.admin();
                let set = admin.ask::<UpdateServiceGcSafePointResponse>("GC barrier", request);
                // The work goes on, because the stores refuse a read that GC has passed.
                if let Err(error) = set.await {
                    tracing::warn!(%error, "cannot hold back GC: loading must end within gc.life");
                }
            }
        };
        race(work, renewals).await
    }

    pub(crate) async fn values(
        &self,
        timestamp: Timestamp,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Option<Bytes>>, TransactionError> {
        self.transactions.snapshot(timestamp).batch_get(keys).await
    }

    /// Returns the same as [`Self::values`] for the first of some ascending keys, with a scan of at most `rows`. It ends
    /// early once the values of other rows exceed `wasted_bytes_max`.
    pub(crate) async fn scan_values(
        &self,
        timestamp: Timestamp,
        keys: &[Bytes],
        rows: usize,
        wasted_bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, TransactionError> {
        let mut values = Vec::with_capacity(keys.len());
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Ok(values);
        };
        let options = ScanOptions {
            limit: Some(rows),
            ..ScanOptions::default()
        };
        let snapshot = self.transactions.snapshot(timestamp);
        let mut pairs = snapshot.scan(first, [last, &[0][..]].concat(), options);
        let mut wasted_bytes = 0;
        while values.len() < keys.len()
            && wasted_bytes <= wasted_bytes_max
            && let Some(pair) = pairs.try_next().await?
        {
            let mut is_wanted = false;
            // A key may be wanted twice, and one that the scan has passed is missing.
            while let Some(key) = keys.get(values.len()).filter(|key| **key <= pair.key) {
                is_wanted = *key == pair.key;
                values.push(is_wanted.then(|| pair.value.clone()));
            }
            if !is_wanted {
                wasted_bytes += pair.value.len();
            }
        }
        Ok(values)
    }

    /// Watches the rows after a head. All of them are committed after `timestamp`.
    pub(crate) async fn follow(
        &self,
        head: HeadKey,
        timestamp: Timestamp,
    ) -> Result<Watch, WatchError> {
        let cursor = Cursor::new(self.client.cluster_id(), timestamp);
        let tail = self.transactions.watch(start_of(head.position.next()), END);
        tail.after(cursor).await
    }

    /// Resolves the locks of a leader that has died in the middle of a commit. The change feed delivers its batch only
    /// once they are resolved.
    pub(crate) async fn resolve_locks_after(&self, head: HeadKey) -> Result<(), TransactionError> {
        let snapshot = self.transactions.snapshot(self.now().await?);
        let options = keys_only(Some(RESOLVED_ROWS_MAX));
        let rows = snapshot.scan(start_of(head.position), END, options);
        rows.try_for_each(|_| std::future::ready(Ok(()))).await
    }

    /// Deletes rows if the head has the term, and `allows` it. Returns whether it did.
    pub(crate) async fn delete(
        &self,
        term: Term,
        allows: impl Fn(&Head) -> bool,
        keys: &[Bytes],
    ) -> Result<bool, LogError> {
        let transaction = self.in_reserve.begin().await?;
        // After a restore, these keys may name rows that are needed again. The head is read at the transaction's start,
        // so an earlier restore shows in it, and a later one conflicts with the deletions.
        let head = self.head_at(transaction.start().await?).await?;
        if head.key.term != term || !allows(&head) {
            return Ok(false);
        }
        for key in keys {
            // A repeated pass meets rows that are gone. A full keyspace charges for deleting those, and would refuse the
            // pass for as long as its reserve is low.
            if head.is_out_of_space {
                let mut row = transaction.scan(key, [key, &[0][..]].concat(), keys_only(Some(1)));
                if row.try_next().await?.is_none() {
                    continue;
                }
            }
            transaction.delete(key)?;
        }
        transaction.commit().await?;
        Ok(true)
    }
}
