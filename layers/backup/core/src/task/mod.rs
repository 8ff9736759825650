//! Tasks: the work of a job on one key range.
//!
//! A [`Worker`] runs a task as a client of the cluster, so any store can run any task. The coordinator's
//! [`TaskDispatcher`] prefers the store that leads the range, which saves a network hop. Every task can be
//! repeated.

mod backup;
mod changes;
mod dispatcher;
mod merge;
mod rate_limit;
pub(crate) mod restore;
mod streams;

pub use dispatcher::TaskDispatcher;
pub use rate_limit::RateLimit;
pub use streams::Streams;

use crate::error::{Error, Result};
use crate::limits::JobLimits;
use crate::repository::Repository;
use crate::repository::catalog::removed;
use crate::repository::pieces::PieceOptions;
use futures::future::BoxFuture;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Space, TaskCause, TaskFailure, TaskResponse};
use yadkv_proto::ts::Ts;

/// Runs tasks on one repository. It is cheap to clone.
#[derive(Clone)]
pub struct Worker {
    pub client: Client,
    pub repository: Repository,
    /// The limit that all tasks of this process share.
    pub rate_limit: Arc<RateLimit>,
    /// The watches that the tasks of this process keep open.
    pub streams: Arc<Streams>,
    pub limits: JobLimits,
}

impl Worker {
    pub fn run(&self, task: Task) -> BoxFuture<'_, Result<TaskResponse>> {
        Box::pin(async move {
            let mut response = TaskResponse::default();
            match task {
                Task::List(_) => {
                    let catalog = self.repository.catalog().await?;
                    response.removed_backups = removed(&catalog).cloned().collect();
                    response.backups = catalog.backups;
                    self.repository.show_damage(&mut response.backups).await?;
                    for backup in response
                        .backups
                        .iter_mut()
                        .chain(&mut response.removed_backups)
                    {
                        backup.indexes = Vec::new();
                        backup.merged = Vec::new();
                        backup.recent = Vec::new();
                    }
                }
                Task::Prepare(_) => self.repository.initialize(self.client.cluster_id()).await?,
                Task::Backup(task) => response.pieces = backup::run(self, task).await?,
                Task::Changes(task) => response = changes::run(self, task).await?,
                Task::Merge(task) => response.pieces = merge::run(self, task).await?,
                Task::Restore(task) => response = restore::run(self, task).await?,
                Task::Verify(piece) => {
                    self.throttle(piece.file.map_or(0, |_| piece.bytes)).await;
                    let row_bytes_max = self.repository.check_piece(&piece).await?;
                    response.row_bytes_max = row_bytes_max.unwrap_or(0);
                    response.lacks_identity = row_bytes_max.is_none();
                }
            }
            Ok(response)
        })
    }

    pub(crate) async fn throttle(&self, bytes: u64) {
        self.rate_limit.wait(&**self.client.runtime(), bytes).await;
    }

    /// Adds a row's size to `unpaid`, and throttles once that is a page.
    async fn pay(&self, unpaid: &mut u64, bytes: usize) {
        *unpaid += bytes as u64;
        if *unpaid >= self.limits.page_bytes.into() {
            self.throttle(std::mem::take(unpaid)).await;
        }
    }

    fn change_options<'a>(
        &self,
        backup_id: u64,
        space: Space,
        random: &'a (dyn Fn() -> u64 + Send + Sync),
    ) -> PieceOptions<'a> {
        PieceOptions {
            backup_id,
            space,
            ts: Ts::ZERO,
            file_bytes: self.limits.change_file_bytes,
            random,
        }
    }
}

/// Converts a task's result for the wire.
pub fn encode_result(result: Result<TaskResponse>) -> TaskResponse {
    result.unwrap_or_else(|error| {
        let failure = match error {
            Error::Storage(_) | Error::Denied(_) | Error::Full(_) => TaskFailure::Storage,
            Error::Corrupt(_) => TaskFailure::Corrupt,
            Error::Refused(_) | Error::TooOld(_) | Error::Incomplete(_) => TaskFailure::Refused,
            Error::Unavailable(_) | Error::Cancelled | Error::Superseded => {
                TaskFailure::Unavailable
            }
        };
        let cause = match error {
            Error::Denied(_) => TaskCause::Denied,
            Error::Full(_) => TaskCause::Full,
            Error::TooOld(_) => TaskCause::TooOld,
            _ => TaskCause::NoCause,
        };
        TaskResponse {
            failure: failure.into(),
            cause: cause.into(),
            error: error.to_string(),
            ..TaskResponse::default()
        }
    })
}

/// Reverses [`encode_result`], and adds the store.
fn decode_result(response: TaskResponse, store_id: u64) -> Result<TaskResponse> {
    let error = match TaskFailure::try_from(response.failure) {
        Ok(TaskFailure::NoFailure) => {
            return Ok(TaskResponse {
                store_id,
                ..response
            });
        }
        _ if response.cause() == TaskCause::Denied => Error::Denied,
        _ if response.cause() == TaskCause::Full => Error::Full,
        _ if response.cause() == TaskCause::TooOld => Error::TooOld,
        Ok(TaskFailure::Unavailable) => Error::Unavailable,
        Ok(TaskFailure::Storage) => Error::Storage,
        Ok(TaskFailure::Corrupt) => Error::Corrupt,
        Ok(TaskFailure::Refused) | Err(_) => Error::Refused,
    };
    Err(error(format!("store {store_id}: {}", response.error)))
}
