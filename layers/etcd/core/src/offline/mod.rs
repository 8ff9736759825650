//! The commands that write a log while no front serves it.
//!
//! They append batches as a leader does, in a term of their own, so the same fence keeps fronts and other commands out.

mod advance;
mod import;

pub use advance::{Advanced, advance};
pub use import::{ImportOptions, Imported, Needs, Phase, Progress, Source, SourceLogin, import};

use crate::error::{Error, Fatal};
use crate::log::{AppendError, Head, Log, LogError};
use std::time::Duration;
use yadkv_client::runtime::Runtime;

/// A leader commits several batches in this time.
const SILENCE: Duration = Duration::from_secs(3);

/// The failure of a command. It may be run again afterwards.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("a front or another command is writing to the keyspace: stop it first")]
    Busy,
    #[error("{0}")]
    Refused(String),
    #[error("etcd: {0}")]
    Source(#[from] Error),
    #[error("{0}")]
    Cluster(String),
    #[error(transparent)]
    Log(#[from] Fatal),
}

impl From<LogError> for CommandError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Stores(error) => Self::Cluster(error.to_string()),
            LogError::Fatal(fatal) => Self::Log(fatal),
        }
    }
}

impl From<AppendError> for CommandError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Outrun => Self::Busy,
            other => Self::Cluster(other.to_string()),
        }
    }
}

/// Returns the last head, unless a leader is replacing it.
async fn idle_head(runtime: &dyn Runtime, log: &Log) -> Result<Head, CommandError> {
    let head = log
        .head_at(log.now().await.map_err(LogError::from)?)
        .await?;
    // The fence would keep the log consistent without this wait. But the command would depose a running leader, and
    // change the log under its clients.
    if head.leader.is_some() {
        runtime.sleep(SILENCE).await;
        if log.last_head().await? != head.key {
            return Err(CommandError::Busy);
        }
    }
    Ok(head)
}
