//! The errors of jobs and tasks, divided by what the coordinator does next.

use yadkv_client::TransactionError;
use yadkv_client::watch::WatchError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster did not respond in time, or another writer came first. The work is retried.
    #[error("{0}")]
    Unavailable(String),
    /// The destination has failed in a way that usually passes. The job waits for it.
    #[error("{0}")]
    Storage(String),
    /// The destination rejects the request. The job waits only if such requests have succeeded before, because
    /// its credentials may then be in the middle of a rotation.
    #[error("{0}")]
    Denied(String),
    /// The destination has no room. The job fails, and a backup then deletes its files.
    #[error("{0}")]
    Full(String),
    /// GC or a restore has removed a snapshot.
    #[error("{0}")]
    TooOld(String),
    /// An object is corrupt or missing. The message names it, and the job fails.
    #[error("{0}")]
    Corrupt(String),
    /// The job cannot be done as it is defined, and fails.
    #[error("{0}")]
    Refused(String),
    /// The job has done what it could, and keeps that result. It fails, because that is not all that was asked for.
    #[error("{0}")]
    Incomplete(String),
    #[error("the job was cancelled")]
    Cancelled,
    /// The coordinator must stop without changing anything.
    #[error("another coordinator has taken over the job")]
    Superseded,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns whether a request to the destination has failed.
    pub fn is_of_destination(&self) -> bool {
        matches!(self, Self::Storage(_) | Self::Denied(_) | Self::Full(_))
    }

    pub(crate) fn corrupt(object: &str, reason: impl std::fmt::Display) -> Self {
        Self::Corrupt(format!("{object} is corrupt: {reason}"))
    }

    pub(crate) fn missing(object: &str) -> Self {
        Self::Corrupt(format!("{object} is missing"))
    }
}

impl From<yadkv_client::Error> for Error {
    fn from(error: yadkv_client::Error) -> Self {
        use yadkv_client::Error::{OutcomeUnknown, Unavailable};
        match error {
            Unavailable { .. } | OutcomeUnknown { .. } => Self::Unavailable(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}

impl From<WatchError> for Error {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Client(error) => error.into(),
            WatchError::TooOld { .. } => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<TransactionError> for Error {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Client(error) => error.into(),
            TransactionError::TooOld { .. } => Self::TooOld(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}
