//! What servers and clients must agree on when a server has more requests than it can serve.

use crate::api::StoreRequest;
use crate::errorpb::{Error, ServerIsBusy};
use crate::kvrpcpb::Context;
use std::time::Duration;

/// The header in which a gRPC client says how long it waits.
pub const TIMEOUT_HEADER: &str = "grpc-timeout";
const TIMEOUT_DIGITS_MAX: usize = 8;
/// A request waits for admission for at most its timeout divided by this. If it waited until its deadline instead, an
/// overloaded server would start each request just before its caller leaves, and finish none in time.
pub const PATIENCE_DIVISOR: u32 = 2;
/// The limit of that wait on stores and PD, and so of the backlog that an overload leaves behind.
pub const PATIENCE_MAX: Duration = Duration::from_secs(1);
/// The time that a refused client is advised to wait.
const BACKOFF_MS: u32 = 100;

/// Returns the time for which a request with a timeout may wait for admission.
pub fn patience(timeout: Duration) -> Duration {
    PATIENCE_MAX.min(timeout / PATIENCE_DIVISOR)
}

/// Returns the value of a [`TIMEOUT_HEADER`], if it is valid.
pub fn parse_timeout(header: &[u8]) -> Option<Duration> {
    let (unit, digits) = header.split_last()?;
    if !(1..=TIMEOUT_DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = |so_far, digit: &u8| so_far * 10 + u32::from(digit - b'0');
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * digits.iter().fold(0, count))
}

/// Returns the error for a request that was not started, because it has waited too long behind others.
pub fn error(reason: &str) -> Error {
    Error {
        message: format!("{reason}: the store is overloaded, so send less or add stores"),
        server_is_busy: Some(ServerIsBusy {
            reason: reason.into(),
            backoff_ms: BACKOFF_MS.into(),
            estimated_wait_ms: BACKOFF_MS,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Returns whether fewer concurrent requests would avoid an error. A store is also busy for reasons that concern one
/// region or one tenant, and then estimates no wait.
pub fn is_cause_of(error: &Error) -> bool {
    let busy = error.server_is_busy.as_ref();
    busy.is_some_and(|busy| busy.estimated_wait_ms > 0)
}

macro_rules! contexts {
    ($($name:ident),* $(,)?) => {
        impl StoreRequest {
            /// Returns the context of a request to a region.
            pub fn context_mut(&mut self) -> Option<&mut Context> {
                match self {
                    $(Self::$name(request) => request.context.as_deref_mut(),)*
                    Self::GetHealthFeedback(_)
                    | Self::GetStoreSafeTs(_)
                    | Self::PollFeed(_)
                    | Self::Recover(_)
                    | Self::RunTask(_)
                    | Self::UnsafeDestroyRange(_)
                    | Self::Witness(_) => None,
                }
            }
        }
    };
}

contexts! {
    RawGet, RawBatchGet, RawPut, RawBatchPut, RawDelete, RawBatchDelete, RawDeleteRange, RawScan, RawBatchScan,
    RawGetKeyTtl, RawCompareAndSwap, RawChecksum, KvGet, KvBatchGet, KvScan, KvScanLock, MvccGetByKey, MvccGetByStartTs, KvPrewrite,
    KvCommit, KvBatchRollback, KvCleanup, KvCheckTxnStatus, KvCheckSecondaryLocks, KvResolveLock, KvTxnHeartBeat,
    KvDeleteRange, KvPessimisticLock, KvPessimisticRollback, SplitRegion, CheckRegion, Sweep, Export, Fence, Ingest,
}

impl StoreRequest {
    /// Returns whether the request ends a transaction or keeps its locks alive. Holding it back would waste the work
    /// that the transaction has done, and block others.
    pub fn frees_resources(&self) -> bool {
        matches!(
            self,
            Self::KvCommit(_)
                | Self::KvBatchRollback(_)
                | Self::KvPessimisticRollback(_)
                | Self::KvCleanup(_)
                | Self::KvCheckTxnStatus(_)
                | Self::KvCheckSecondaryLocks(_)
                | Self::KvResolveLock(_)
                | Self::KvTxnHeartBeat(_)
        )
    }
}
