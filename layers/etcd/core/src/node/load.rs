//! Builds the index from one snapshot of the log.

use crate::auth::Policy;
use crate::error::Fatal;
use crate::index::Index;
use crate::log::{Log, LogError, Record};
use crate::state::State;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Error, TransactionError};
use yadkv_proto::access::OVER_STORAGE_QUOTA;
use yadkv_proto::backoff::Backoff;

/// Repeats a step of the start for as long as the cluster is unavailable.
pub(super) async fn patiently<T, F: Future<Output = Result<T, LogError>>>(
    runtime: &dyn Runtime,
    step: impl Fn() -> F,
) -> Result<T, Fatal> {
    let mut backoff = Backoff::LONG;
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(LogError::Fatal(fatal)) => return Err(fatal),
            // A full keyspace refuses for a moment to resolve the locks of a leader that has died.
            Err(LogError::Stores(TransactionError::Client(error @ Error::Refused { .. })))
                if !error.to_string().contains(OVER_STORAGE_QUOTA) =>
            {
                return Err(Fatal::Refused(error.to_string()));
            }
            Err(LogError::Stores(error)) => {
                tracing::warn!(%error, "cannot load the log: trying again");
                runtime.sleep(backoff.delay(runtime.random())).await;
            }
        }
    }
}

pub(super) async fn load(runtime: &dyn Runtime, log: &Log, member_id: u64) -> Result<State, Fatal> {
    let barrier = format!("etcd-front-{member_id:x}");
    patiently(runtime, || async {
        // The head and all rows come from this one snapshot, so they are consistent while a leader appends and cleans.
        // Every attempt starts with a new one, because GC may have passed the last.
        let timestamp = log.now().await?;
        let head = log.head_at(timestamp).await?;
        if head.import.is_some_and(|import| !import.is_complete) {
            return Err(Fatal::Importing.into());
        }
        // Clients may have seen revisions that a restored log lacks. It must be advanced before any front serves it.
        log.check_original(&head, timestamp).await?;
        let mut index = Index::new(head.cleaned);
        let mut policy = Policy::default();
        let scan = log.scan(timestamp, head.key, |row| match &row.record {
            Record::Auth(record) => drop(policy.apply(row.position, record)),
            _ => index.apply(&row),
        });
        log.protect(runtime, &barrier, timestamp, scan).await?;
        // Cleaning leaves gaps between positions, so the scan cannot notice a lost row. Without this check, its key
        // would be served as absent or with an older value.
        index.check(&head, policy.digest)?;
        tracing::info!(
            revision = head.revision.0,
            keys = index.keys().len(),
            index_bytes = index.bytes(),
            "loaded the log"
        );
        Ok(State::new(index, policy, head, timestamp, runtime.now()))
    })
    .await
}
