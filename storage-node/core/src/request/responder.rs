//! Response callbacks.
//!
//! A [`Responder`] travels with its request through the worker and apply, and responds exactly
//! once. If it is dropped first, it reports an unknown outcome, so that no client waits forever.

use super::region_error;
use super::stage::Stage;
use super::urgency::Urgency;
use crate::config::RESPONSE_BYTES_MAX;
use bytes::Bytes;
use yadkv_access::Tenant;
use yadkv_fair::Client;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::counter::CounterError;
use yadkv_proto::errorpb;
use yadkv_proto::kvrpcpb::{
    BatchGetResponse, BatchRollbackResponse, CheckSecondaryLocksResponse, CheckTxnStatusResponse,
    CleanupResponse, CommitResponse, Context, DeleteRangeResponse, GetResponse, KeyError, KvPair,
    MvccGetByKeyResponse, MvccGetByStartTsResponse, PessimisticLockResponse,
    PessimisticRollbackResponse, PrewriteResponse, RawBatchDeleteResponse, RawBatchGetResponse,
    RawBatchPutResponse, RawBatchScanResponse, RawCasResponse, RawChecksumResponse,
    RawDeleteRangeResponse, RawDeleteResponse, RawGetKeyTtlResponse, RawGetResponse,
    RawPutResponse, RawScanResponse, ResolveLockResponse, ScanLockResponse, ScanResponse,
    SplitRegionResponse, TxnHeartBeatResponse,
};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{
    CheckRegionResponse, ExportResponse, FenceResponse, IngestResponse, SweepResponse,
};

/// The sender of a request. A plain closure is a caller that never cancels.
pub trait Caller: Send {
    fn respond(self: Box<Self>, response: StoreResponse);

    /// Returns false once the request is cancelled or past its deadline. No work starts then, and long work stops.
    fn is_waiting(&self) -> bool {
        true
    }

    fn urgency(&self) -> Urgency {
        Urgency::NONE
    }

    /// Records that the request is in a stage since `at`, or from now on.
    fn enter(&self, _stage: Stage, _at: Option<Moment>) {}

    /// Returns the tenant whose grants limit the request, if there is one.
    fn tenant(&self) -> Option<&Tenant> {
        None
    }

    /// Returns the connection that has brought the request, if there is one.
    fn client(&self) -> Option<&Client> {
        None
    }

    /// Returns the quota that pays for what a transactional command adds to its keyspace, if there is one.
    fn growth_limit(&self) -> Option<&dyn GrowthLimit> {
        None
    }

    /// Waits until the read may build a response above [`crate::config::SMALL_RESPONSE_BYTES_MAX`]. Its turn lasts until the
    /// result is dropped.
    fn wait_for_turn(&self) -> Box<dyn Send> {
        Box::new(())
    }

    /// Returns false if the response of a scan would probably be discarded, because the client is not reading fast enough.
    fn may_start_scan(&self) -> bool {
        true
    }

    /// Reserves memory for a response of `bytes` in total. Called repeatedly as the response grows.
    fn reserve(&self, bytes: usize) -> Result<(), ReserveError> {
        if bytes <= RESPONSE_BYTES_MAX {
            Ok(())
        } else {
            Err(ReserveError::TooLarge)
        }
    }
}

/// The part of a keyspace's quota that only the evaluation of a command can apply.
pub trait GrowthLimit {
    /// Returns whether the keyspace is full or not enabled, so that even deleting a key must not add one.
    fn is_closed(&self) -> bool;

    /// Charges bytes that a command adds without releasing a lock, or returns the error that refuses them.
    fn admit(&self, bytes: usize, is_status_check: bool, now: Moment)
    -> Result<(), errorpb::Error>;
}

impl<F: FnOnce(StoreResponse) + Send> Caller for F {
    fn respond(self: Box<Self>, response: StoreResponse) {
        self(response);
    }
}

/// The reason why a response may not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveError {
    /// Other large responses are in flight. A retry may succeed.
    Busy,
    /// The response exceeds the absolute limit.
    TooLarge,
}

/// The destination of a response.
pub type Reply = Box<dyn Caller>;

/// Defines [`Kind`], and the functions that treat all kinds alike, from the list of the requests that
/// are routed to a region and their responses.
macro_rules! kinds {
    ($($name:ident -> $response:ident,)*) => {
        /// The RPC of a request, which determines its response type.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind { $($name),* }

        impl Kind {
            /// Builds a response with a region error.
            pub fn rejected(self, error: errorpb::Error) -> StoreResponse {
                let region_error = Some(Box::new(error));
                match self {
                    $(Self::$name => StoreResponse::$name($response { region_error, ..Default::default() }),)*
                }
            }
        }

        /// Returns the kind and context of a request that is routed to a region.
        pub(super) fn kind_and_context(request: &StoreRequest) -> Option<(Kind, Option<&Context>)> {
            match request {
                $(StoreRequest::$name(request) => Some((Kind::$name, request.context.as_deref())),)*
                StoreRequest::UnsafeDestroyRange(_)
                | StoreRequest::RunTask(_)
                | StoreRequest::Recover(_)
                | StoreRequest::Witness(_)
                | StoreRequest::PollFeed(_)
                | StoreRequest::GetStoreSafeTs(_)
                | StoreRequest::GetHealthFeedback(_) => None,
            }
        }

        /// Returns the context field of a write.
        pub(super) fn context_of_write(request: &mut StoreRequest) -> Option<&mut Option<Box<Context>>> {
            match request {
                $(StoreRequest::$name(request) if Kind::$name.is_write() => Some(&mut request.context),)*
                _ => None,
            }
        }
    };
}

kinds! {
    RawGet -> RawGetResponse,
    RawBatchGet -> RawBatchGetResponse,
    RawPut -> RawPutResponse,
    RawBatchPut -> RawBatchPutResponse,
    RawDelete -> RawDeleteResponse,
    RawBatchDelete -> RawBatchDeleteResponse,
    RawDeleteRange -> RawDeleteRangeResponse,
    RawScan -> RawScanResponse,
    RawBatchScan -> RawBatchScanResponse,
    RawGetKeyTtl -> RawGetKeyTtlResponse,
    RawCompareAndSwap -> RawCasResponse,
    RawChecksum -> RawChecksumResponse,
    KvGet -> GetResponse,
    KvBatchGet -> BatchGetResponse,
    KvScan -> ScanResponse,
    KvScanLock -> ScanLockResponse,
    MvccGetByKey -> MvccGetByKeyResponse,
    MvccGetByStartTs -> MvccGetByStartTsResponse,
    KvPrewrite -> PrewriteResponse,
    KvCommit -> CommitResponse,
    KvBatchRollback -> BatchRollbackResponse,
    KvCleanup -> CleanupResponse,
    KvCheckTxnStatus -> CheckTxnStatusResponse,
    KvCheckSecondaryLocks -> CheckSecondaryLocksResponse,
    KvResolveLock -> ResolveLockResponse,
    KvTxnHeartBeat -> TxnHeartBeatResponse,
    KvDeleteRange -> DeleteRangeResponse,
    KvPessimisticLock -> PessimisticLockResponse,
    KvPessimisticRollback -> PessimisticRollbackResponse,
    SplitRegion -> SplitRegionResponse,
    CheckRegion -> CheckRegionResponse,
    Sweep -> SweepResponse,
    Export -> ExportResponse,
    Fence -> FenceResponse,
    Ingest -> IngestResponse,
}

/// The result of an applied command.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Done,
    /// A compare-and-swap was evaluated.
    Swapped {
        /// True if the value matched and was replaced.
        succeeded: bool,
        /// The value before, whether or not it was replaced.
        previous: Option<Bytes>,
    },
    /// An increment has given this counter, or has changed nothing.
    Incremented(Result<i64, CounterError>),
    /// The regions that the split produced, in key order.
    Split(Vec<Region>),
    /// A consistency check has finished.
    Checked(Box<CheckRegionResponse>),
}

impl Kind {
    pub fn is_write(self) -> bool {
        match self {
            Self::RawPut
            | Self::RawBatchPut
            | Self::RawDelete
            | Self::RawBatchDelete
            | Self::RawDeleteRange
            | Self::RawCompareAndSwap
            | Self::Fence
            | Self::Ingest => true,
            kind if kind.is_txn_command() => true,
            _ => false,
        }
    }

    /// Returns whether this is a read of a key range, whose duration the size of the request does not limit.
    pub fn is_scan(self) -> bool {
        matches!(
            self,
            Self::RawScan
                | Self::RawBatchScan
                | Self::RawChecksum
                | Self::KvScan
                | Self::KvScanLock
                | Self::MvccGetByKey
                | Self::MvccGetByStartTs
                | Self::Export
        )
    }

    /// Returns whether this is a transactional command that may write.
    pub fn is_txn_command(self) -> bool {
        matches!(
            self,
            Self::KvPrewrite
                | Self::KvCommit
                | Self::KvBatchRollback
                | Self::KvCleanup
                | Self::KvCheckTxnStatus
                | Self::KvCheckSecondaryLocks
                | Self::KvResolveLock
                | Self::KvTxnHeartBeat
                | Self::KvDeleteRange
                | Self::KvPessimisticLock
                | Self::KvPessimisticRollback
                | Self::Sweep
        )
    }

    /// Builds the response to an invalid request. The message goes into `error` or the first pair,
    /// where clients expect it. They would retry a region error for up to 20 s.
    pub fn invalid(self, reason: String) -> StoreResponse {
        let error = reason;
        macro_rules! with {
            ($variant:ident, $message:ident) => {
                StoreResponse::$variant($message {
                    error,
                    ..Default::default()
                })
            };
        }
        let key_error = |abort| KeyError {
            abort,
            ..Default::default()
        };
        let pairs = |abort| {
            vec![KvPair {
                error: Some(key_error(abort).into()),
                ..Default::default()
            }]
        };
        macro_rules! of_key {
            ($variant:ident, $message:ident) => {
                StoreResponse::$variant($message {
                    error: Some(key_error(error).into()),
                    ..Default::default()
                })
            };
        }
        macro_rules! of_keys {
            ($variant:ident, $message:ident) => {
                StoreResponse::$variant($message {
                    errors: vec![key_error(error)],
                    ..Default::default()
                })
            };
        }
        match self {
            Self::RawGet => with!(RawGet, RawGetResponse),
            Self::RawPut => with!(RawPut, RawPutResponse),
            Self::RawBatchPut => with!(RawBatchPut, RawBatchPutResponse),
            Self::RawDelete => with!(RawDelete, RawDeleteResponse),
            Self::RawBatchDelete => with!(RawBatchDelete, RawBatchDeleteResponse),
            Self::RawDeleteRange => with!(RawDeleteRange, RawDeleteRangeResponse),
            Self::RawGetKeyTtl => with!(RawGetKeyTtl, RawGetKeyTtlResponse),
            Self::RawCompareAndSwap => with!(RawCompareAndSwap, RawCasResponse),
            Self::RawChecksum => with!(RawChecksum, RawChecksumResponse),
            Self::CheckRegion => with!(CheckRegion, CheckRegionResponse),
            Self::Sweep => with!(Sweep, SweepResponse),
            Self::Export => with!(Export, ExportResponse),
            Self::Fence => with!(Fence, FenceResponse),
            Self::Ingest => with!(Ingest, IngestResponse),
            Self::MvccGetByKey => with!(MvccGetByKey, MvccGetByKeyResponse),
            Self::MvccGetByStartTs => with!(MvccGetByStartTs, MvccGetByStartTsResponse),
            Self::RawBatchGet => StoreResponse::RawBatchGet(RawBatchGetResponse {
                pairs: pairs(error),
                ..Default::default()
            }),
            Self::RawScan => StoreResponse::RawScan(RawScanResponse {
                kvs: pairs(error),
                ..Default::default()
            }),
            Self::RawBatchScan => StoreResponse::RawBatchScan(RawBatchScanResponse {
                kvs: pairs(error),
                ..Default::default()
            }),
            Self::KvGet => of_key!(KvGet, GetResponse),
            Self::KvScanLock => of_key!(KvScanLock, ScanLockResponse),
            Self::KvCommit => of_key!(KvCommit, CommitResponse),
            Self::KvBatchRollback => of_key!(KvBatchRollback, BatchRollbackResponse),
            Self::KvCleanup => of_key!(KvCleanup, CleanupResponse),
            Self::KvCheckTxnStatus => of_key!(KvCheckTxnStatus, CheckTxnStatusResponse),
            Self::KvCheckSecondaryLocks => {
                of_key!(KvCheckSecondaryLocks, CheckSecondaryLocksResponse)
            }
            Self::KvResolveLock => of_key!(KvResolveLock, ResolveLockResponse),
            Self::KvTxnHeartBeat => of_key!(KvTxnHeartBeat, TxnHeartBeatResponse),
            Self::KvPrewrite => of_keys!(KvPrewrite, PrewriteResponse),
            Self::KvPessimisticLock => of_keys!(KvPessimisticLock, PessimisticLockResponse),
            Self::KvPessimisticRollback => {
                of_keys!(KvPessimisticRollback, PessimisticRollbackResponse)
            }
            Self::KvDeleteRange => with!(KvDeleteRange, DeleteRangeResponse),
            // Clients differ in which of the two fields they check.
            Self::KvBatchGet => StoreResponse::KvBatchGet(BatchGetResponse {
                error: Some(key_error(error.clone()).into()),
                pairs: pairs(error),
                ..Default::default()
            }),
            Self::KvScan => StoreResponse::KvScan(ScanResponse {
                error: Some(key_error(error.clone()).into()),
                pairs: pairs(error),
                ..Default::default()
            }),
            Self::SplitRegion => StoreResponse::SplitRegion(SplitRegionResponse {
                errors: vec![key_error(error)],
                ..Default::default()
            }),
        }
    }

    /// The response to a write that was applied.
    pub fn done(self, outcome: Outcome) -> StoreResponse {
        match (self, outcome) {
            (
                Self::RawCompareAndSwap,
                Outcome::Swapped {
                    succeeded,
                    previous,
                },
            ) => StoreResponse::RawCompareAndSwap(RawCasResponse {
                succeed: succeeded,
                previous_not_exist: previous.is_none(),
                previous_value: previous.unwrap_or_default(),
                ..Default::default()
            }),
            (Self::RawPut, Outcome::Incremented(Ok(number))) => {
                StoreResponse::RawPut(RawPutResponse {
                    counter: Some(number),
                    ..Default::default()
                })
            }
            (Self::RawPut, Outcome::Incremented(Err(error))) => {
                self.invalid(format!("the key cannot be incremented: {error}"))
            }
            (Self::RawPut, _) => StoreResponse::RawPut(RawPutResponse::default()),
            (Self::RawBatchPut, _) => StoreResponse::RawBatchPut(RawBatchPutResponse::default()),
            (Self::RawDelete, _) => StoreResponse::RawDelete(RawDeleteResponse::default()),
            (Self::RawBatchDelete, _) => {
                StoreResponse::RawBatchDelete(RawBatchDeleteResponse::default())
            }
            (Self::RawDeleteRange, _) => {
                StoreResponse::RawDeleteRange(RawDeleteRangeResponse::default())
            }
            (Self::Ingest, _) => StoreResponse::Ingest(IngestResponse::default()),
            (Self::SplitRegion, Outcome::Split(regions)) => {
                StoreResponse::SplitRegion(SplitRegionResponse {
                    regions: regions.into_iter().map(codec::shown).collect(),
                    ..Default::default()
                })
            }
            (Self::CheckRegion, Outcome::Checked(report)) => StoreResponse::CheckRegion(*report),
            (kind, outcome) => {
                kind.invalid(format!("internal: {kind:?} cannot end in {outcome:?}"))
            }
        }
    }
}

/// A guard that is held until a write's outcome is known.
pub trait WriteGuard: Send {
    /// Called after the write is applied and before the response is sent.
    fn on_applied(&mut self) {}
}

/// A response that was computed before its write is applied.
pub struct PreparedResponse {
    response: StoreResponse,
    held: Box<dyn WriteGuard>,
}

impl PreparedResponse {
    /// Keeps `held` until the outcome is known, or until this store can no longer learn it.
    pub fn new(response: StoreResponse, held: impl WriteGuard + 'static) -> Self {
        Self {
            response,
            held: Box::new(held),
        }
    }
}

/// The handle that responds to one request.
pub struct Responder {
    kind: Kind,
    reply: Option<Reply>,
    prepared: Option<Box<PreparedResponse>>,
}

impl Responder {
    pub fn new(kind: Kind, reply: Reply) -> Self {
        Self {
            kind,
            reply: Some(reply),
            prepared: None,
        }
    }

    /// Sets the response to send once the write is applied.
    #[must_use]
    pub fn prepare(mut self, prepared: PreparedResponse) -> Self {
        self.prepared = Some(Box::new(prepared));
        self
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns `None` after the response has been sent.
    pub fn caller(&self) -> Option<&dyn Caller> {
        self.reply.as_deref()
    }

    /// See [`Caller::is_waiting`].
    pub fn is_awaited(&self) -> bool {
        self.caller().is_some_and(Caller::is_waiting)
    }

    pub fn urgency(&self) -> Urgency {
        self.caller().map_or(Urgency::NONE, Caller::urgency)
    }

    /// Returns the tenant that has sent the request, if it is one.
    pub fn tenant(&self) -> Option<&Tenant> {
        self.caller()?.tenant()
    }

    /// Returns the connection that has brought the request, if there is one.
    pub fn client(&self) -> Option<&Client> {
        self.caller()?.client()
    }

    /// Records that the request is in a stage from now on.
    pub fn enter(&self, stage: Stage) {
        if let Some(caller) = self.caller() {
            caller.enter(stage, None);
        }
    }

    /// Records that it has been in a stage since `at`, or since it entered its current one.
    pub fn enter_at(&self, stage: Stage, at: Moment) {
        if let Some(caller) = self.caller() {
            caller.enter(stage, Some(at));
        }
    }

    pub fn respond(mut self, response: StoreResponse) {
        if let Some(reply) = self.reply.take() {
            reply.respond(response);
        }
    }

    /// Responds with a region error.
    pub fn reject(self, error: errorpb::Error) {
        let response = self.kind.rejected(error);
        self.respond(response);
    }

    /// Responds that the request is invalid.
    pub fn invalid(self, reason: String) {
        let response = self.kind.invalid(reason);
        self.respond(response);
    }

    /// Responds that the command was applied.
    pub fn done(mut self, outcome: Outcome) {
        if let Some(prepared) = self.prepared.take() {
            let PreparedResponse { response, mut held } = *prepared;
            held.on_applied();
            self.respond(response);
            return drop(held);
        }
        let response = self.kind.done(outcome);
        self.respond(response);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply.respond(self.kind.rejected(region_error::outcome_unknown()));
        }
    }
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Responder({:?})", self.kind)
    }
}
