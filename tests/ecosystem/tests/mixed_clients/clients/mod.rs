//! One interface over client-go, the upstream Rust client and our SDK, so that all three run the same workload.

mod go;
mod rust;
mod sdk;

pub(crate) use go::GoClient;
pub(crate) use rust::{RustClient, connect_rust};
pub(crate) use sdk::{PADDING_PREFIX, SdkClient};

use crate::mixed_clients::workload::{ClientKind, Plan, Protocol};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// The connection parameters of a client.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) endpoints: Vec<String>,
    pub(crate) go_worker: PathBuf,
}

/// The existing keys that a read found, with their values.
pub(crate) type Pairs = Vec<(String, String)>;
/// The time after which the application cancels a call, if it does.
pub(crate) type Cancel = Option<Duration>;
pub(crate) type Result<T> = std::result::Result<T, Failure>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Cancelled,
    LockWaitTimeout,
    Other,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    /// True if a commit that failed in this way may have taken effect.
    pub(crate) undetermined: bool,
    pub(crate) message: String,
}

#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) commit_ts: u64,
    /// The protocol that was really used, if that is known.
    pub(crate) protocol: Option<Protocol>,
}

/// A client with at most one open transaction. Dropping it together with its runtime kills it.
pub(crate) trait Client {
    const KIND: ClientKind;

    async fn connect(target: &Target) -> Self;
    /// Begins a transaction and returns its start timestamp.
    async fn begin(&mut self, plan: &Plan) -> Result<u64>;
    async fn get(&mut self, keys: &[String], cancel: Cancel) -> Result<Pairs>;
    async fn scan(&mut self, range: Range<String>, reverse: bool) -> Result<Pairs>;
    /// Takes pessimistic locks and returns the latest values of their keys.
    async fn lock(&mut self, keys: &[String], plan: &Plan, cancel: Cancel) -> Result<Pairs>;
    async fn commit(
        &mut self,
        writes: BTreeMap<String, String>,
        plan: &Plan,
        cancel: Cancel,
    ) -> Result<Commit>;
    /// Ends a transaction that has not tried to commit.
    async fn rollback(&mut self);
}

/// Drops the call's future when the time is over, which is how a Rust application cancels a call.
async fn abandon_after<T>(
    time: Option<Duration>,
    cause: Cause,
    call: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(time) = time else {
        return call.await;
    };
    let abandoned = Failure {
        cause,
        undetermined: true,
        message: format!("abandoned after {time:?}"),
    };
    let result = tokio::time::timeout(time, call).await;
    result.unwrap_or(Err(abandoned))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
