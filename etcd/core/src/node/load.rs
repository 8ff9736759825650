//! Builds the index from one snapshot of the log.

use crate::error::Fatal;
use crate::index::Index;
use crate::log::{Log, LogError};
use crate::state::State;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Error, TransactionError};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Repeats a step of the start for as long as the cluster is unavailable.
pub(super) async fn patiently<T, F: Future<Output = Result<T, LogError>>>(
    runtime: &dyn Runtime,
    step: impl Fn() -> F,
) -> Result<T, Fatal> {
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(LogError::Fatal(fatal)) => return Err(fatal),
            Err(LogError::Stores(TransactionError::Client(error @ Error::Refused { .. }))) => {
                return Err(Fatal::Refused(error.to_string()));
            }
            Err(LogError::Stores(error)) => {
                tracing::warn!(%error, "cannot load the log: trying again");
                runtime.sleep(RETRY_DELAY).await;
            }
        }
    }
}

pub(super) async fn load(runtime: &dyn Runtime, log: &Log, member_id: u64) -> Result<State, Fatal> {
    let barrier = format!("etcd-front-{member_id:x}");
    patiently(runtime, || async {
        let timestamp = log.now().await?;
        let head = log.head_at(timestamp).await?;
        let mut index = Index::new(head.cleaned);
        let scan = log.scan(timestamp, head.key, |row| index.apply(&row));
        log.protect(runtime, &barrier, timestamp, scan).await?;
        index.check(&head)?;
        tracing::info!(
            revision = head.revision.0,
            keys = index.keys().len(),
            index_bytes = index.bytes(),
            "loaded the log"
        );
        Ok(State::new(index, head, timestamp, runtime.now()))
    })
    .await
}
