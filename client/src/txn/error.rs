//! Transaction errors, classified by what the application should do next.

use super::outcome::CommitToken;
use crate::error::{CONFLICT, Error, quote};
use bytes::Bytes;
use yadkv_proto::kvrpcpb::{Assertion, KeyError};

/// An error of a transactional call.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// use yadkv_client::TransactionError;
///
/// let transaction = client.transactions().begin().await?;
/// transaction.insert("seat/12", "ada")?;
/// match transaction.commit().await {
///     Ok(_) => println!("reserved"),
///     Err(TransactionError::AlreadyExists { .. }) => println!("taken"),
///     Err(TransactionError::Conflict { .. }) => println!("write conflict: retry"),
///     Err(TransactionError::Undetermined { token, .. }) => println!("{:?}", client.transactions().outcome(&token).await?),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// Another transaction wrote a key after this one started, or rolled this one back after its
    /// locks expired. For a serializable transaction, that may be a key that it has only read. Nothing was committed. Retry in a new transaction.
    #[error("{CONFLICT} at key {}: retry the transaction", quote(key))]
    Conflict {
        /// One of the conflicting keys, or the start of a scanned range from which a key was deleted.
        key: Bytes,
    },
    /// The transaction was aborted to break a deadlock, and its locks are released. Retry in a new
    /// transaction.
    #[error("deadlock while waiting for key {}: retry the transaction", quote(key))]
    Deadlock {
        /// The key that the transaction was waiting for.
        key: Bytes,
    },
    /// The snapshot is older than the GC life time (`gc.life`, 10 minutes by default). Nothing was
    /// committed. Retry in a new transaction.
    #[error("the transaction is too old: {reason}")]
    TooOld {
        /// The store's error message.
        reason: String,
    },
    /// An inserted key already exists. Nothing was committed.
    #[error("key {} already exists", quote(key))]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// A key that had to exist does not. Nothing was committed.
    #[error("key {} does not exist", quote(key))]
    NotFound {
        /// The key.
        key: Bytes,
    },
    /// The [lease](crate::Lease) that fences the transaction has ended. Nothing was committed. Stop the work that needs it.
    #[error("lease {} is no longer held: acquire it again", quote(name))]
    LeaseLost {
        /// The lease's name.
        name: Bytes,
    },
    /// The commit got no response within its timeout. The transaction is still atomic, but it may have been committed
    /// or may still commit. Pass the token to [`TransactionClient::outcome`](super::TransactionClient::outcome).
    #[error(
        "it is not known whether the transaction was committed; last error: {last}. Before retrying, find out with `yadkv txn outcome {token}`"
    )]
    Undetermined {
        /// The error of the last attempt.
        last: String,
        /// Identifies the commit, also in another process.
        token: CommitToken,
    },
    /// The cluster was unavailable or rejected a request. Nothing was committed.
    #[error(transparent)]
    Client(#[from] Error),
}

impl TransactionError {
    /// Returns whether the same work may succeed in a new transaction.
    ///
    /// ```
    /// use yadkv_client::TransactionError;
    ///
    /// assert!(TransactionError::Conflict { key: "a".into() }.is_retryable());
    /// assert!(!TransactionError::AlreadyExists { key: "a".into() }.is_retryable());
    /// ```
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Conflict { .. } | Self::Deadlock { .. } | Self::TooOld { .. }
        )
    }

    /// Converts a key error other than `locked`. `key` is reported if the error names none.
    pub(super) fn of(
        call: &'static str,
        error: KeyError,
        key: &Bytes,
        user_key: impl Fn(Bytes) -> Bytes,
    ) -> Self {
        // A lock resolver has removed the transaction's expired locks.
        let lost = ["PessimisticLockNotFound", "PessimisticLockRolledBack"];
        if lost.iter().any(|words| error.abort.starts_with(words)) {
            return Self::Conflict {
                key: user_key(key.clone()),
            };
        }
        if is_below_safe_point(&error) {
            // TiKV's clients need the first words, but after a restore they name the wrong cause.
            let restore = error.abort.find("a restore or import");
            let reason = error.abort[restore.unwrap_or(0)..].to_owned();
            return Self::TooOld { reason };
        }
        if let Some(conflict) = error.conflict {
            return Self::Conflict {
                key: user_key(conflict.key),
            };
        }
        if let Some(exists) = error.already_exist {
            return Self::AlreadyExists {
                key: user_key(exists.key),
            };
        }
        if let Some(failed) = error.assertion_failed {
            let must_be_absent = failed.assertion() == Assertion::NotExist;
            let key = user_key(failed.key);
            return if must_be_absent {
                Self::AlreadyExists { key }
            } else {
                Self::NotFound { key }
            };
        }
        if let Some(deadlock) = error.deadlock {
            return Self::Deadlock {
                key: user_key(deadlock.lock_key),
            };
        }
        if let Some(gone) = error.txn_lock_not_found {
            return Self::Conflict {
                key: user_key(gone.key),
            };
        }
        let reason = match (&error.abort[..], &error.retryable[..]) {
            ("", "") => format!("{error:?}"),
            ("", retryable) => retryable.to_owned(),
            (abort, _) => abort.to_owned(),
        };
        Self::Client(Error::Refused { call, reason })
    }
}

pub(super) fn is_below_safe_point(error: &KeyError) -> bool {
    error.abort.starts_with("GC life time")
}

/// Result of a call of a transaction.
///
/// ```
/// async fn greet(client: &yadkv_client::Client) -> yadkv_client::TransactionResult<()> {
///     let transaction = client.transactions().begin().await?;
///     transaction.put("greeting", "hello")?;
///     transaction.commit().await?;
///     Ok(())
/// }
/// ```
pub type TransactionResult<T> = std::result::Result<T, TransactionError>;
