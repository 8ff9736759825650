//! Who waits for a request, and how an outcome becomes the response that this caller expects.
//!
//! *Place*: [`crate::front`] makes a [`Responder`]; it travels with the command through worker and apply;
//! whoever knows the outcome uses it up.
//!
//! *Invariants*: a responder answers exactly once; dropping one unanswered answers "outcome unknown", so no
//! caller waits for ever.
//!
//! *Next stop*: [`crate::raw`].

use crate::check::report::Report;
use crate::config::ANSWER_BYTES_MAX;
use crate::refusal;
use crate::txn::horizon::Entered;
use bytes::Bytes;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::codec;
use yadkv_proto::errorpb;
use yadkv_proto::kvrpcpb::{
    BatchGetResponse, BatchRollbackResponse, CheckSecondaryLocksResponse, CheckTxnStatusResponse,
    CleanupResponse, CommitResponse, DeleteRangeResponse, GetResponse, KeyError, KvPair,
    MvccGetByKeyResponse, MvccGetByStartTsResponse, PessimisticLockResponse,
    PessimisticRollbackResponse, PrewriteResponse, RawBatchDeleteResponse, RawBatchGetResponse,
    RawBatchPutResponse, RawBatchScanResponse, RawCasResponse, RawChecksumResponse,
    RawDeleteRangeResponse, RawDeleteResponse, RawGetKeyTtlResponse, RawGetResponse,
    RawPutResponse, RawScanResponse, ResolveLockResponse, ScanLockResponse, ScanResponse,
    SplitRegionResponse, TxnHeartBeatResponse,
};
use yadkv_proto::metapb::Region;
use yadkv_proto::yadkvpb::{CheckRegionResponse, SweepResponse};

/// Whoever sent a request, as long work sees it. A closure that takes the response is one that always waits.
pub trait Caller: Send {
    /// Takes the response to where it waits.
    fn answer(self: Box<Self>, response: StoreResponse);

    /// Whether it waits still: what nobody waits for is given up.
    fn waits(&self) -> bool {
        true
    }

    /// Whether there is room for an answer of so many bytes; asked while it grows.
    fn has_room(&self, bytes: usize) -> Result<(), NoRoom> {
        match bytes <= ANSWER_BYTES_MAX {
            true => Ok(()),
            false => Err(NoRoom::Ever),
        }
    }
}

impl<F: FnOnce(StoreResponse) + Send> Caller for F {
    fn answer(self: Box<Self>, response: StoreResponse) {
        self(response);
    }
}

/// Why an answer may not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRoom {
    /// Other large answers are under way: ask again later.
    Now,
    /// It is larger than any may be: ask for less.
    Ever,
}

/// Where the response of a request goes.
pub type Reply = Box<dyn Caller>;

/// Which response a caller expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    RawGet,
    RawBatchGet,
    RawPut,
    RawBatchPut,
    RawDelete,
    RawBatchDelete,
    RawDeleteRange,
    RawScan,
    RawBatchScan,
    RawGetKeyTtl,
    RawCompareAndSwap,
    RawChecksum,
    KvGet,
    KvBatchGet,
    KvScan,
    KvScanLock,
    MvccGetByKey,
    MvccGetByStartTs,
    KvPrewrite,
    KvCommit,
    KvBatchRollback,
    KvCleanup,
    KvCheckTxnStatus,
    KvCheckSecondaryLocks,
    KvResolveLock,
    KvTxnHeartBeat,
    KvDeleteRange,
    KvPessimisticLock,
    KvPessimisticRollback,
    SplitRegion,
    CheckRegion,
    Sweep,
}

/// What a write or split did when it was applied.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// It took effect.
    Done,
    /// A compare-and-swap was judged.
    Swapped {
        /// Whether the present value was as expected, and was replaced.
        succeeded: bool,
        /// The value before, whether or not it was replaced.
        previous: Option<Bytes>,
    },
    /// The region was cut into these, in key order.
    Split(Vec<Region>),
    /// The replicas of the region were compared.
    Checked(Box<Report>),
}

impl Kind {
    /// Whether the request changes data.
    pub fn is_write(self) -> bool {
        match self {
            Self::RawPut
            | Self::RawBatchPut
            | Self::RawDelete
            | Self::RawBatchDelete
            | Self::RawDeleteRange
            | Self::RawCompareAndSwap => true,
            judged if judged.is_judged() => true,
            _ => false,
        }
    }

    /// Whether it is a transactional command that may change something.
    pub fn is_judged(self) -> bool {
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

    /// The response that carries a region error.
    pub fn refused(self, error: errorpb::Error) -> StoreResponse {
        let region_error = Some(Box::new(error));
        macro_rules! with {
            ($variant:ident, $message:ident) => {
                StoreResponse::$variant($message {
                    region_error,
                    ..Default::default()
                })
            };
        }
        match self {
            Self::RawGet => with!(RawGet, RawGetResponse),
            Self::RawBatchGet => with!(RawBatchGet, RawBatchGetResponse),
            Self::RawPut => with!(RawPut, RawPutResponse),
            Self::RawBatchPut => with!(RawBatchPut, RawBatchPutResponse),
            Self::RawDelete => with!(RawDelete, RawDeleteResponse),
            Self::RawBatchDelete => with!(RawBatchDelete, RawBatchDeleteResponse),
            Self::RawDeleteRange => with!(RawDeleteRange, RawDeleteRangeResponse),
            Self::RawScan => with!(RawScan, RawScanResponse),
            Self::RawBatchScan => with!(RawBatchScan, RawBatchScanResponse),
            Self::RawGetKeyTtl => with!(RawGetKeyTtl, RawGetKeyTtlResponse),
            Self::RawCompareAndSwap => with!(RawCompareAndSwap, RawCasResponse),
            Self::RawChecksum => with!(RawChecksum, RawChecksumResponse),
            Self::KvScanLock => with!(KvScanLock, ScanLockResponse),
            Self::MvccGetByKey => with!(MvccGetByKey, MvccGetByKeyResponse),
            Self::MvccGetByStartTs => with!(MvccGetByStartTs, MvccGetByStartTsResponse),
            Self::KvGet => with!(KvGet, GetResponse),
            Self::KvBatchGet => with!(KvBatchGet, BatchGetResponse),
            Self::KvScan => with!(KvScan, ScanResponse),
            Self::KvPrewrite => with!(KvPrewrite, PrewriteResponse),
            Self::KvCommit => with!(KvCommit, CommitResponse),
            Self::KvBatchRollback => with!(KvBatchRollback, BatchRollbackResponse),
            Self::KvCleanup => with!(KvCleanup, CleanupResponse),
            Self::KvCheckTxnStatus => with!(KvCheckTxnStatus, CheckTxnStatusResponse),
            Self::KvCheckSecondaryLocks => {
                with!(KvCheckSecondaryLocks, CheckSecondaryLocksResponse)
            }
            Self::KvResolveLock => with!(KvResolveLock, ResolveLockResponse),
            Self::KvTxnHeartBeat => with!(KvTxnHeartBeat, TxnHeartBeatResponse),
            Self::KvDeleteRange => with!(KvDeleteRange, DeleteRangeResponse),
            Self::KvPessimisticLock => with!(KvPessimisticLock, PessimisticLockResponse),
            Self::KvPessimisticRollback => {
                with!(KvPessimisticRollback, PessimisticRollbackResponse)
            }
            Self::SplitRegion => with!(SplitRegion, SplitRegionResponse),
            Self::CheckRegion => with!(CheckRegion, CheckRegionResponse),
            Self::Sweep => with!(Sweep, SweepResponse),
        }
    }

    /// The response that says the request itself is wrong, where clients look for that: in its `error`, else in that of
    /// the first pair. A region error would be tried again, for up to 20 s.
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
            // Some clients look here, some there.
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
            (Self::RawPut, _) => StoreResponse::RawPut(RawPutResponse::default()),
            (Self::RawBatchPut, _) => StoreResponse::RawBatchPut(RawBatchPutResponse::default()),
            (Self::RawDelete, _) => StoreResponse::RawDelete(RawDeleteResponse::default()),
            (Self::RawBatchDelete, _) => {
                StoreResponse::RawBatchDelete(RawBatchDeleteResponse::default())
            }
            (Self::RawDeleteRange, _) => {
                StoreResponse::RawDeleteRange(RawDeleteRangeResponse::default())
            }
            (Self::SplitRegion, Outcome::Split(regions)) => {
                StoreResponse::SplitRegion(SplitRegionResponse {
                    regions: regions.into_iter().map(codec::shown).collect(),
                    ..Default::default()
                })
            }
            (Self::CheckRegion, Outcome::Checked(report)) => {
                StoreResponse::CheckRegion(report.into_response())
            }
            (kind, outcome) => {
                kind.invalid(format!("internal: {kind:?} cannot end in {outcome:?}"))
            }
        }
    }
}

/// What is held until an outcome is known.
pub trait Held: Send {
    /// It is known: the write took effect.
    fn took_effect(&mut self) {}
}

/// An answer that was worked out before what it tells is applied, and what is held until then.
pub struct Prepared {
    answer: StoreResponse,
    entered: Option<Entered>,
    held: Box<dyn Held>,
}

impl Prepared {
    /// Holds something until the outcome is known, or nobody here can learn it.
    pub fn new(answer: StoreResponse, held: impl Held + 'static) -> Self {
        Self {
            answer,
            entered: None,
            held: Box::new(held),
        }
    }

    /// Has readers see it until it is applied. Whoever is told of it finds it in the engine.
    #[must_use]
    pub fn seen(mut self, entered: Option<Entered>) -> Self {
        self.entered = entered;
        self
    }
}

/// The caller of one request.
pub struct Responder {
    kind: Kind,
    reply: Option<Reply>,
    prepared: Option<Box<Prepared>>,
}

impl Responder {
    /// A caller that expects `kind` and is reached through `reply`.
    pub fn new(kind: Kind, reply: Reply) -> Self {
        Self {
            kind,
            reply: Some(reply),
            prepared: None,
        }
    }

    /// The same caller, who is answered so once the write took effect.
    #[must_use]
    pub fn prepare(mut self, prepared: Prepared) -> Self {
        self.prepared = Some(Box::new(prepared));
        self
    }

    /// What the caller expects.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Who waits; `None` once it is answered.
    pub fn caller(&self) -> Option<&dyn Caller> {
        self.reply.as_deref()
    }

    /// Answers.
    pub fn answer(mut self, response: StoreResponse) {
        if let Some(reply) = self.reply.take() {
            reply.answer(response);
        }
    }

    /// Answers with a region error.
    pub fn refuse(self, error: errorpb::Error) {
        let response = self.kind.refused(error);
        self.answer(response);
    }

    /// Answers that the request itself is wrong.
    pub fn invalid(self, reason: String) {
        let response = self.kind.invalid(reason);
        self.answer(response);
    }

    /// Answers that the write or split took effect.
    pub fn done(mut self, outcome: Outcome) {
        if let Some(prepared) = self.prepared.take() {
            let Prepared {
                answer,
                entered,
                mut held,
            } = *prepared;
            drop(entered);
            held.took_effect();
            self.answer(answer);
            return drop(held);
        }
        let response = self.kind.done(outcome);
        self.answer(response);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply.answer(self.kind.refused(refusal::outcome_unknown()));
        }
    }
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Responder({:?})", self.kind)
    }
}
