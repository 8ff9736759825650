//! Tasks: the work of a job on one key range.
//!
//! A [`Worker`] runs a task as a client of the cluster, so any store can run any task. The coordinator's
//! [`Dispatcher`] prefers the store that leads the range, which saves a network hop. Every task can be
//! repeated.

mod backup;
mod dispatcher;
mod rate_limit;
pub(crate) mod restore;

pub use dispatcher::Dispatcher;
pub use rate_limit::RateLimit;

use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::repository::Repository;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{TaskFailure, TaskResponse};

/// Runs tasks on one repository. It is cheap to clone.
#[derive(Clone)]
pub struct Worker {
    pub client: Client,
    pub repository: Repository,
    /// The limit that all tasks of this process share.
    pub rate_limit: Arc<RateLimit>,
    pub limits: Limits,
}

impl Worker {
    pub async fn run(&self, task: Task) -> Result<TaskResponse> {
        let mut response = TaskResponse::default();
        match task {
            Task::List(_) => {
                response.backups = self.repository.catalog().await?.backups;
                response
                    .backups
                    .iter_mut()
                    .for_each(|backup| backup.indexes.clear());
            }
            Task::Backup(task) => response.pieces = backup::run(self, task).await?,
            Task::Restore(task) => {
                (response.rows, response.bytes) = restore::run(self, task).await?
            }
            Task::Verify(piece) => {
                self.throttle(piece.file.map_or(0, |_| piece.bytes)).await;
                self.repository.check_piece(&piece).await?;
            }
        }
        Ok(response)
    }

    async fn throttle(&self, bytes: u64) {
        self.rate_limit.wait(&**self.client.runtime(), bytes).await;
    }
}

/// Converts a task's result for the wire.
pub fn encode_result(result: Result<TaskResponse>) -> TaskResponse {
    result.unwrap_or_else(|error| {
        let failure = match error {
            Error::Storage(_) => TaskFailure::Storage,
            Error::Corrupt(_) => TaskFailure::Corrupt,
            Error::Refused(_) => TaskFailure::Refused,
            Error::Unavailable(_) | Error::Cancelled | Error::Superseded => {
                TaskFailure::Unavailable
            }
        };
        TaskResponse {
            failure: failure.into(),
            error: error.to_string(),
            ..TaskResponse::default()
        }
    })
}

/// Reverses [`encode_result`], and adds the store to an error.
fn decode_result(response: TaskResponse, store_id: u64) -> Result<TaskResponse> {
    let error = match TaskFailure::try_from(response.failure) {
        Ok(TaskFailure::NoFailure) => return Ok(response),
        Ok(TaskFailure::Unavailable) => Error::Unavailable,
        Ok(TaskFailure::Storage) => Error::Storage,
        Ok(TaskFailure::Corrupt) => Error::Corrupt,
        Ok(TaskFailure::Refused) | Err(_) => Error::Refused,
    };
    Err(error(format!("store {store_id}: {}", response.error)))
}
