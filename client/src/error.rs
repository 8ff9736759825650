//! Client errors, classified by what the application should do next.

use std::time::Duration;

/// The start of an attempt's error if a live transaction holds a lock.
pub(crate) const LOCKED: &str = "another transaction holds a lock";

/// The start of the text of [`crate::TransactionError::Conflict`].
pub(crate) const CONFLICT: &str = "the transaction conflicts with another one";

/// An attempt's error if nobody drives the runtime that has the client's tasks.
pub(crate) const STALLED: &str = "the client's background tasks do not run";

fn advice(last: &str) -> &'static str {
    if last.starts_with(LOCKED) {
        "Try again once that transaction has ended"
    } else if last.starts_with(CONFLICT) {
        "Look for hot keys with `yadkv ctl contention`, and write fewer of them in one transaction"
    } else if last.contains(STALLED) {
        "Keep the runtime in which the client has connected running, or shut it down"
    } else {
        "Check the cluster, then try again"
    }
}

/// Quotes a key for a message, with escapes for whatever is not printable.
pub(crate) fn quote(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => format!("{text:?}"),
        _ => format!("\"{}\"", key.escape_ascii()),
    }
}

/// A timestamp request that the client itself refuses has not waited.
fn after(waited: Duration) -> String {
    if waited.is_zero() {
        String::new()
    } else {
        format!(" after {waited:.1?}")
    }
}

/// An error of a client call.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// use yadkv_client::Error;
///
/// match raw.put("greeting", "hello").await {
///     Ok(()) => println!("done"),
///     Err(Error::Unavailable { .. }) => println!("not done: try again later"),
///     Err(Error::OutcomeUnknown { .. }) => println!("it may have happened, or may still happen"),
///     Err(error) => println!("failed: {error}"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The call timed out and had **no effect**. It is safe to retry.
    #[error(
        "{call}: timed out with no effect{} ({attempts} attempts); last error: {last}. {}",
        after(*waited),
        advice(last)
    )]
    Unavailable {
        /// The name of the call.
        call: &'static str,
        /// The time spent on all attempts.
        waited: Duration,
        /// The number of requests sent.
        attempts: u32,
        /// The error of the last attempt.
        last: String,
    },
    /// A raw write may have been applied, or may still be applied, but at most once. Repeat the call only if a second
    /// effect does no harm.
    #[error(
        "{call}: the outcome is unknown ({attempts} attempts); last error: {last}. The write may still take effect, so repeat it only if a second effect does no harm"
    )]
    OutcomeUnknown {
        /// The name of the call.
        call: &'static str,
        /// The number of requests sent.
        attempts: u32,
        /// The error of the last attempt.
        last: String,
    },
    /// The request exceeds a Raft entry, or its response exceeds a message. Use smaller batches.
    #[error("{call}: too large: {reason}")]
    TooLarge {
        /// The name of the call.
        call: &'static str,
        /// The store's error message.
        reason: String,
    },
    /// The request was rejected, and retrying it will not help.
    #[error("{call}: refused: {reason}")]
    Refused {
        /// The name of the call.
        call: &'static str,
        /// The reason for the rejection.
        reason: String,
    },
    /// The cluster's version does not implement this call.
    #[error("{call}: not served by this cluster: {reason}")]
    NotServed {
        /// The name of the call.
        call: &'static str,
        /// The server's error message.
        reason: String,
    },
    /// An address or a file in [`crate::Options::tls`] is unusable, or the addresses belong to several clusters. Correct them.
    #[error("options: {0}")]
    Options(String),
    /// The keyspace does not exist. Create it or correct the name.
    #[error("there is no keyspace {0:?}")]
    UnknownKeyspace(String),
    /// PD returned a timestamp that is not above an earlier one. This is a bug: stop and report it.
    #[error("timestamp {now} is not above {before}: stop the application and report this bug")]
    TimestampFallback {
        /// The greatest timestamp received earlier.
        before: u64,
        /// The timestamp received now.
        now: u64,
    },
}

/// Result of a client call.
///
/// ```
/// async fn greet(raw: &yadkv_client::RawClient) -> yadkv_client::Result<()> {
///     raw.put("greeting", "hello").await
/// }
/// ```
pub type Result<T> = std::result::Result<T, Error>;
