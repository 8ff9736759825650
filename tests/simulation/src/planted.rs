//! Mistakes that random seeds must find, by name; switched on for one thread, one at a time.
//!
//! *Place*: [`crate::run`] plants before a run; the hosts here and the cores consult their switches. Without
//! the feature `planted-bugs` nothing can be planted.
//!
//! | name | mistake | found by |
//! |---|---|---|
//! | `fsync-skipped` | a store's log is written but never synced | lost writes after a power loss |
//! | `clock-before-engine` | a lease read is judged by the clock of the worker's last round | a stale read |
//! | `engine-before-delegate` | a lease read looks at the engine before it loads the delegate | a stale read |
//! | `restarted-voter-votes` | no vote hold after a restart | two leases |
//! | `lease-kept-after-transfer` | the lease resumes while MsgTimeoutNow is under way | two leases |
//! | `vote-before-hard-state` | a vote leaves before it is durable | two leaders in one term |
//! | `tso-bound-read-too-early` | a new leader reads the timestamp bound when it is elected | a timestamp falls |
//! | `lease-renewed-during-split` | a leader that has not applied a committed split renews its lease | two leases |
//! | `epoch-unchecked-at-apply` | a write proposed behind a split reaches the part that was cut off | replicas differ |
//! | `split-not-synced` | a split is forgotten at a power loss, its parts' votes and logs at the next start | lost writes |
//! | `log-truncated-before-flush` | entries leave the log whose effects the data engine may lose | a store cannot open |
//! | `log-kept-on-resume` | an installation that a crash interrupted goes on without the reset of the log | a store cannot open |
//! | `reset-not-synced` | the reset of a log for a snapshot is not synced | a promise that is not on the disk |
//! | `snapshot-ahead-of-data` | a snapshot's position is beyond its data | replicas differ |
//! | `old-data-kept` | a snapshot is laid over what the replica held | replicas differ |
//! | `members-under-old-epoch` | members change under the old epoch | replicas differ |
//! | `lease-kept-by-merge` | a leader serves under its lease while its PrepareMerge is committed | two leases |
//! | `check-not-paused` | a check compares what replicas hold some entries behind its own | a check finds a difference |
//! | `merge-not-synced` | a merge is forgotten at a power loss, the log of the source at once | a store cannot open |
//! | `write-past-rows` | apply writes to the data engine past the row cache | a stale read |
//! | `pd-log-truncated-before-sync` | a placement driver's entries leave the log before its state is synced | it cannot open |
//! | `pd-old-state-kept` | a snapshot is laid over what a placement driver held | placement drivers differ |
//! | `pd-log-kept-on-resume` | a placement driver opens with a snapshot's state and its old log | it cannot open |
//! | `pd-lost-member-counts` | a placement driver that lost its directory votes and counts at once | placement drivers differ |
//! | `rollback-without-proof` | a merge is rolled back that the target may still carry out | two leases |
//! | `damaged-file-discarded-early` | a damaged file is taken away while a replica has keys in it | a stale read |
//! | `damage-read-as-missing` | a read that meets damage answers that there is nothing | a stale read |
//! | `unknown-size-told` | a size that nobody knows yet is told as if it were known | a store tells too little |
//! | `moves-uncounted` | what regions are asked to do is not counted as done | a placement driver counts wrongly |
//! | `lost-replicas-isolate` | a replica that has to go keeps its zone from crowding another one | replicas do not become equal |
//! | `rules-forget-voters` | replicas stay where their rule does not want them | replicas do not become equal |
//! | `latch-freed-early` | a key is free for the next command before the outcome of the last one is known | a lost update |
//! | `repeated-prewrite-locks` | a prewrite that comes again locks although its transaction has ended | a lost update |
//! | `mark-forgotten` | a rollback leaves no trace: what comes late revives the transaction | a lost update |
//! | `commit-below-minimum` | a transaction is committed in the past of a reader | a read misses a commit |
//! | `mark-raised-late` | a read tells how far it looks after it has looked | a read misses a commit |
//! | `coming-unseen` | a read does not see what is being committed | a read misses a commit |
//! | `coming-dropped-early` | what is being committed is hidden before it is applied | a read misses a commit |
//! | `mark-not-synced` | a new leader does not know how far others were read | a read misses a commit |
//! | `sync-counts-for-later` | what was written while the disk worked counts as durable when it is done | a promise that is not on the disk |
//! | `sync-counts-for-younger` | the end of one sync counts for all that are under way | a promise that is not on the disk |
//! | `round-overtakes` | an answer leaves although what was written before it is not on the disk | a promise that is not on the disk |
//! | `verdict-unconfirmed` | a leader of the past refuses by what it has | a key exists that was deleted |
//! | `resolved-one-page` | a region says that a transaction has no locks there when the first ones are gone | one of them is met |
//! | `rests-while-values-expire` | a region rests although its clock has to move on | a value does not end |
//! | `beats-renew-leases` | a leader that rests keeps its lease as long as the other stores are alive | two leases |
//! | `silence-wakes-all` | one store that falls silent wakes all regions that rest | it wakes those that others lead |
//! | `rests-with-all-only` | a region rests only if all its replicas are on stores that are alive | some do not rest |
//! | `rests-cut-off` | a leader rests on although it is cut off | it leads still |
//! | `restart-unnoticed` | a store that starts anew while its regions rest is taken for the one that led them | nobody leads them for long |
//! | `async-primary-rolled-back` | a transaction that its locks have committed is rolled back when its time is over | a read misses a commit |
//! | `resolver-trusted` | `ResolveLock` applies whatever status a client claims | a committed key is rolled back |
//! | `pessimistic-lock-decides` | the SDK takes the status of a stale lock's primary for the transaction's | a committed key is rolled back |
//! | `async-commit-decided-early` | the SDK decides by the secondaries before the primary's TTL is over | a failed commit is visible |
//! | `status-keeps-max-ts` | `CheckTxnStatus` does not raise `max_ts` | a read misses a commit |
//! | `wait-outlives-hibernation` | lock waits expire only while their region is awake | a request is left unanswered |
//!
//! *Next stop*: [`crate::run`].

/// A mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The store's host writes its log without a sync.
    FsyncSkipped,
    /// The store's host judges a lease by a clock that was read before the engine, and before the request came:
    /// that of the worker's last round, as a cached coarse clock would be.
    ///
    /// A clock of the request's own, read before the engine, cannot be seen today. Let the read be called at c,
    /// load delegate D of term T at b, read the clock at t and the engine at e: c ≤ b ≤ t ≤ e; D's lease covers t and
    /// D is published still after e.
    /// - Not too old: D is published only after an entry of T is applied here, so at b the engine holds every write
    ///   that an earlier term ever acknowledges; those of T are acknowledged after they are applied here; and no
    ///   later term has a leader before the lease ends. So at e ≥ t the engine holds all that any leader acknowledged
    ///   or showed by t, hence by c.
    /// - Not too new: as long as D is published nothing of a later term was handed to apply, and every later leader
    ///   applies all of T before it shows anything.
    ///
    /// What has to be excluded is a clock from before c. (400 seeds with the request's own clock found nothing of the kind. The
    /// order engine, clock stays the rule: it needs neither c nor an engine that only moves on, which one that
    /// installs a snapshot does not. Reads of any replica may be ahead of the leader's in either order.)
    ClockBeforeEngine,
    /// The store's host reads the engine before it loads the delegate: apply of a new leader may reach its own
    /// term in between, and the check passes for what was read too early.
    EngineBeforeDelegate,
    /// In `consensus`.
    RestartedVoterVotes,
    /// In `consensus`.
    LeaseKeptAfterTransfer,
    /// In `consensus`.
    VoteBeforeHardState,
    /// In the placement driver.
    TsoBoundReadTooEarly,
    /// In the storage core.
    LeaseRenewedDuringSplit,
    /// In the storage core.
    EpochUncheckedAtApply,
    /// In the storage core, which does not sync, and `consensus`, which writes over what it finds.
    SplitNotSynced,
    /// In the storage core.
    LogTruncatedBeforeFlush,
    /// In the storage core.
    LogKeptOnResume,
    /// In the storage core.
    ResetNotSynced,
    /// In the storage core.
    SnapshotAheadOfData,
    /// In the storage core.
    OldDataKept,
    /// In the storage core.
    MembersUnderOldEpoch,
    /// In the storage core.
    LeaseKeptByMerge,
    /// In the storage core.
    MergeNotSynced,
    /// In the storage core.
    RollbackWithoutProof,
    /// In the storage core.
    CheckNotPaused,
    /// In the storage core.
    DamagedFileDiscardedEarly,
    /// In the storage core.
    DamageReadAsMissing,
    /// The store's host writes to the data engine past the rows in front of it.
    WritePastRows,
    /// In the placement driver.
    PdLogTruncatedBeforeSync,
    /// In the placement driver.
    PdOldStateKept,
    /// In the placement driver.
    PdLogKeptOnResume,
    /// In the placement driver.
    PdLostMemberCounts,
    /// In the storage core.
    UnknownSizeTold,
    /// In the placement driver.
    MovesUncounted,
    /// In the placement driver.
    LostReplicasIsolate,
    /// In the placement driver.
    RulesForgetVoters,
    /// In the storage core.
    LatchFreedEarly,
    /// In the storage core.
    RepeatedPrewriteLocks,
    /// In the storage core.
    MarkForgotten,
    /// In the storage core.
    CommitBelowMinimum,
    /// In the storage core.
    MarkRaisedLate,
    /// In the storage core.
    ComingUnseen,
    /// In the storage core.
    ComingDroppedEarly,
    /// In the storage core.
    MarkNotSynced,
    /// In the storage core.
    AsyncPrimaryRolledBack,
    /// In the storage core.
    VerdictKeptOverTerms,
    /// In the storage core.
    CleanupOfAsyncPrimary,
    /// In the storage core.
    ResolverTrusted,
    /// In the SDK.
    PessimisticLockDecides,
    /// In the SDK.
    AsyncCommitDecidedEarly,
    /// In the storage core.
    StatusKeepsMaxTs,
    /// In the storage core.
    WaitOutlivesHibernation,
    /// In the storage core.
    StateBeforeLock,
    /// In the storage core.
    SecondaryUnmarked,
    /// In the storage core.
    StaleLockDecides,
    /// In the storage core.
    MarkKeptOverMerge,
    /// In the storage core.
    VerdictUnconfirmed,
    /// In the storage core.
    ResolvedOnePage,
    /// In the storage core.
    WaiterNotWoken,
    /// In the storage core.
    OldStartAccepted,
    /// In the storage core.
    ReadBelowSafePoint,
    /// In the storage core.
    SweepWithoutLatch,
    /// In the storage core.
    SyncCountsForLater,
    /// In the storage core.
    SyncCountsForYounger,
    /// In `consensus`.
    RoundOvertakes,
    /// In the storage core.
    RestsWhileValuesExpire,
    /// In the storage core.
    BeatsRenewLeases,
    /// In the storage core.
    SilenceWakesAll,
    /// In the storage core.
    RestsWithAllOnly,
    /// In the storage core.
    RestsCutOff,
    /// In the storage core.
    RestartUnnoticed,
}

impl Planted {
    /// All of them.
    pub const ALL: [Self; 66] = [
        Self::FsyncSkipped,
        Self::ClockBeforeEngine,
        Self::EngineBeforeDelegate,
        Self::RestartedVoterVotes,
        Self::LeaseKeptAfterTransfer,
        Self::VoteBeforeHardState,
        Self::TsoBoundReadTooEarly,
        Self::LeaseRenewedDuringSplit,
        Self::EpochUncheckedAtApply,
        Self::SplitNotSynced,
        Self::LogTruncatedBeforeFlush,
        Self::LogKeptOnResume,
        Self::ResetNotSynced,
        Self::SnapshotAheadOfData,
        Self::OldDataKept,
        Self::MembersUnderOldEpoch,
        Self::LeaseKeptByMerge,
        Self::MergeNotSynced,
        Self::RollbackWithoutProof,
        Self::CheckNotPaused,
        Self::DamagedFileDiscardedEarly,
        Self::DamageReadAsMissing,
        Self::WritePastRows,
        Self::PdLogTruncatedBeforeSync,
        Self::PdOldStateKept,
        Self::PdLogKeptOnResume,
        Self::PdLostMemberCounts,
        Self::UnknownSizeTold,
        Self::MovesUncounted,
        Self::LostReplicasIsolate,
        Self::RulesForgetVoters,
        Self::LatchFreedEarly,
        Self::RepeatedPrewriteLocks,
        Self::MarkForgotten,
        Self::CommitBelowMinimum,
        Self::MarkRaisedLate,
        Self::ComingUnseen,
        Self::ComingDroppedEarly,
        Self::MarkNotSynced,
        Self::AsyncPrimaryRolledBack,
        Self::VerdictKeptOverTerms,
        Self::CleanupOfAsyncPrimary,
        Self::ResolverTrusted,
        Self::PessimisticLockDecides,
        Self::AsyncCommitDecidedEarly,
        Self::StatusKeepsMaxTs,
        Self::WaitOutlivesHibernation,
        Self::StateBeforeLock,
        Self::SecondaryUnmarked,
        Self::StaleLockDecides,
        Self::MarkKeptOverMerge,
        Self::VerdictUnconfirmed,
        Self::ResolvedOnePage,
        Self::WaiterNotWoken,
        Self::OldStartAccepted,
        Self::ReadBelowSafePoint,
        Self::SweepWithoutLatch,
        Self::SyncCountsForLater,
        Self::SyncCountsForYounger,
        Self::RoundOvertakes,
        Self::RestsWhileValuesExpire,
        Self::BeatsRenewLeases,
        Self::SilenceWakesAll,
        Self::RestsWithAllOnly,
        Self::RestsCutOff,
        Self::RestartUnnoticed,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::FsyncSkipped => "fsync-skipped",
            Self::ClockBeforeEngine => "clock-before-engine",
            Self::EngineBeforeDelegate => "engine-before-delegate",
            Self::RestartedVoterVotes => "restarted-voter-votes",
            Self::LeaseKeptAfterTransfer => "lease-kept-after-transfer",
            Self::VoteBeforeHardState => "vote-before-hard-state",
            Self::TsoBoundReadTooEarly => "tso-bound-read-too-early",
            Self::LeaseRenewedDuringSplit => "lease-renewed-during-split",
            Self::EpochUncheckedAtApply => "epoch-unchecked-at-apply",
            Self::SplitNotSynced => "split-not-synced",
            Self::LogTruncatedBeforeFlush => "log-truncated-before-flush",
            Self::LogKeptOnResume => "log-kept-on-resume",
            Self::ResetNotSynced => "reset-not-synced",
            Self::SnapshotAheadOfData => "snapshot-ahead-of-data",
            Self::OldDataKept => "old-data-kept",
            Self::MembersUnderOldEpoch => "members-under-old-epoch",
            Self::LeaseKeptByMerge => "lease-kept-by-merge",
            Self::MergeNotSynced => "merge-not-synced",
            Self::RollbackWithoutProof => "rollback-without-proof",
            Self::CheckNotPaused => "check-not-paused",
            Self::DamagedFileDiscardedEarly => "damaged-file-discarded-early",
            Self::DamageReadAsMissing => "damage-read-as-missing",
            Self::WritePastRows => "write-past-rows",
            Self::PdLogTruncatedBeforeSync => "pd-log-truncated-before-sync",
            Self::PdOldStateKept => "pd-old-state-kept",
            Self::PdLogKeptOnResume => "pd-log-kept-on-resume",
            Self::PdLostMemberCounts => "pd-lost-member-counts",
            Self::UnknownSizeTold => "unknown-size-told",
            Self::MovesUncounted => "moves-uncounted",
            Self::LostReplicasIsolate => "lost-replicas-isolate",
            Self::RulesForgetVoters => "rules-forget-voters",
            Self::LatchFreedEarly => "latch-freed-early",
            Self::RepeatedPrewriteLocks => "repeated-prewrite-locks",
            Self::MarkForgotten => "mark-forgotten",
            Self::CommitBelowMinimum => "commit-below-minimum",
            Self::MarkRaisedLate => "mark-raised-late",
            Self::ComingUnseen => "coming-unseen",
            Self::ComingDroppedEarly => "coming-dropped-early",
            Self::MarkNotSynced => "mark-not-synced",
            Self::AsyncPrimaryRolledBack => "async-primary-rolled-back",
            Self::VerdictKeptOverTerms => "verdict-kept-over-terms",
            Self::CleanupOfAsyncPrimary => "cleanup-of-async-primary",
            Self::ResolverTrusted => "resolver-trusted",
            Self::PessimisticLockDecides => "pessimistic-lock-decides",
            Self::AsyncCommitDecidedEarly => "async-commit-decided-early",
            Self::StatusKeepsMaxTs => "status-keeps-max-ts",
            Self::WaitOutlivesHibernation => "wait-outlives-hibernation",
            Self::StateBeforeLock => "state-before-lock",
            Self::SecondaryUnmarked => "secondary-unmarked",
            Self::StaleLockDecides => "stale-lock-decides",
            Self::MarkKeptOverMerge => "mark-kept-over-merge",
            Self::VerdictUnconfirmed => "verdict-unconfirmed",
            Self::ResolvedOnePage => "resolved-one-page",
            Self::WaiterNotWoken => "waiter-not-woken",
            Self::OldStartAccepted => "old-start-accepted",
            Self::ReadBelowSafePoint => "read-below-safe-point",
            Self::SweepWithoutLatch => "sweep-without-latch",
            Self::SyncCountsForLater => "sync-counts-for-later",
            Self::SyncCountsForYounger => "sync-counts-for-younger",
            Self::RoundOvertakes => "round-overtakes",
            Self::RestsWhileValuesExpire => "rests-while-values-expire",
            Self::BeatsRenewLeases => "beats-renew-leases",
            Self::SilenceWakesAll => "silence-wakes-all",
            Self::RestsWithAllOnly => "rests-with-all-only",
            Self::RestsCutOff => "rests-cut-off",
            Self::RestartUnnoticed => "restart-unnoticed",
        }
    }

    /// The mistake of a name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;
    use yadkv_client::planted::{self as client, Planted as Client};
    use yadkv_consensus::planted::{self as consensus, Planted as Consensus};
    use yadkv_placement_core::planted::{self as placement, Planted as Placement};
    use yadkv_storage_core::planted::{self as storage, Planted as Storage};

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Plants a mistake into everything that this thread runs from now on; `None` removes it.
    pub fn set(bug: Option<Planted>) {
        ACTIVE.set(bug);
        consensus::set(match bug {
            Some(Planted::RestartedVoterVotes) => Some(Consensus::RestartedVoterVotes),
            Some(Planted::LeaseKeptAfterTransfer) => Some(Consensus::LeaseKeptAfterTransfer),
            Some(Planted::VoteBeforeHardState) => Some(Consensus::VoteBeforeHardState),
            Some(Planted::SplitNotSynced) => Some(Consensus::GroupStateReset),
            Some(Planted::RoundOvertakes) => Some(Consensus::RoundOvertakes),
            _ => None,
        });
        storage::set(match bug {
            Some(Planted::LeaseRenewedDuringSplit) => Some(Storage::LeaseRenewedDuringSplit),
            Some(Planted::EpochUncheckedAtApply) => Some(Storage::EpochUncheckedAtApply),
            Some(Planted::SplitNotSynced) => Some(Storage::SplitNotSynced),
            Some(Planted::LogTruncatedBeforeFlush) => Some(Storage::LogTruncatedBeforeFlush),
            Some(Planted::LogKeptOnResume) => Some(Storage::LogKeptOnResume),
            Some(Planted::ResetNotSynced) => Some(Storage::ResetNotSynced),
            Some(Planted::SnapshotAheadOfData) => Some(Storage::SnapshotAheadOfData),
            Some(Planted::OldDataKept) => Some(Storage::OldDataKept),
            Some(Planted::MembersUnderOldEpoch) => Some(Storage::MembersUnderOldEpoch),
            Some(Planted::LeaseKeptByMerge) => Some(Storage::LeaseKeptByMerge),
            Some(Planted::MergeNotSynced) => Some(Storage::MergeNotSynced),
            Some(Planted::RollbackWithoutProof) => Some(Storage::RollbackWithoutProof),
            Some(Planted::CheckNotPaused) => Some(Storage::CheckNotPaused),
            Some(Planted::DamagedFileDiscardedEarly) => Some(Storage::DamagedFileDiscardedEarly),
            Some(Planted::DamageReadAsMissing) => Some(Storage::DamageReadAsMissing),
            Some(Planted::UnknownSizeTold) => Some(Storage::UnknownSizeTold),
            Some(Planted::LatchFreedEarly) => Some(Storage::LatchFreedEarly),
            Some(Planted::RepeatedPrewriteLocks) => Some(Storage::RepeatedPrewriteLocks),
            Some(Planted::MarkForgotten) => Some(Storage::MarkForgotten),
            Some(Planted::CommitBelowMinimum) => Some(Storage::CommitBelowMinimum),
            Some(Planted::MarkRaisedLate) => Some(Storage::MarkRaisedLate),
            Some(Planted::ComingUnseen) => Some(Storage::ComingUnseen),
            Some(Planted::ComingDroppedEarly) => Some(Storage::ComingDroppedEarly),
            Some(Planted::MarkNotSynced) => Some(Storage::MarkNotSynced),
            Some(Planted::AsyncPrimaryRolledBack) => Some(Storage::AsyncPrimaryRolledBack),
            Some(Planted::VerdictKeptOverTerms) => Some(Storage::VerdictKeptOverTerms),
            Some(Planted::CleanupOfAsyncPrimary) => Some(Storage::CleanupOfAsyncPrimary),
            Some(Planted::ResolverTrusted) => Some(Storage::ResolverTrusted),
            Some(Planted::StatusKeepsMaxTs) => Some(Storage::StatusKeepsMaxTs),
            Some(Planted::WaitOutlivesHibernation) => Some(Storage::WaitOutlivesHibernation),
            Some(Planted::StateBeforeLock) => Some(Storage::StateBeforeLock),
            Some(Planted::SecondaryUnmarked) => Some(Storage::SecondaryUnmarked),
            Some(Planted::StaleLockDecides) => Some(Storage::StaleLockDecides),
            Some(Planted::MarkKeptOverMerge) => Some(Storage::MarkKeptOverMerge),
            Some(Planted::VerdictUnconfirmed) => Some(Storage::VerdictUnconfirmed),
            Some(Planted::ResolvedOnePage) => Some(Storage::ResolvedOnePage),
            Some(Planted::WaiterNotWoken) => Some(Storage::WaiterNotWoken),
            Some(Planted::OldStartAccepted) => Some(Storage::OldStartAccepted),
            Some(Planted::ReadBelowSafePoint) => Some(Storage::ReadBelowSafePoint),
            Some(Planted::SweepWithoutLatch) => Some(Storage::SweepWithoutLatch),
            Some(Planted::SyncCountsForLater) => Some(Storage::SyncCountsForLater),
            Some(Planted::SyncCountsForYounger) => Some(Storage::SyncCountsForYounger),
            Some(Planted::RestsWhileValuesExpire) => Some(Storage::RestsWhileValuesExpire),
            Some(Planted::BeatsRenewLeases) => Some(Storage::BeatsRenewLeases),
            Some(Planted::SilenceWakesAll) => Some(Storage::SilenceWakesAll),
            Some(Planted::RestsWithAllOnly) => Some(Storage::RestsWithAllOnly),
            Some(Planted::RestsCutOff) => Some(Storage::RestsCutOff),
            Some(Planted::RestartUnnoticed) => Some(Storage::RestartUnnoticed),
            _ => None,
        });
        client::set(match bug {
            Some(Planted::PessimisticLockDecides) => Some(Client::PessimisticLockDecides),
            Some(Planted::AsyncCommitDecidedEarly) => Some(Client::AsyncCommitDecidedEarly),
            _ => None,
        });
        placement::set(match bug {
            Some(Planted::TsoBoundReadTooEarly) => Some(Placement::TsoBoundReadTooEarly),
            Some(Planted::PdLogTruncatedBeforeSync) => Some(Placement::LogTruncatedBeforeFlush),
            Some(Planted::PdOldStateKept) => Some(Placement::OldStateKept),
            Some(Planted::PdLogKeptOnResume) => Some(Placement::LogKeptOnResume),
            Some(Planted::PdLostMemberCounts) => Some(Placement::LostMemberCounts),
            Some(Planted::MovesUncounted) => Some(Placement::MovesUncounted),
            Some(Planted::LostReplicasIsolate) => Some(Placement::LostReplicasIsolate),
            Some(Planted::RulesForgetVoters) => Some(Placement::RulesForgetVoters),
            _ => None,
        });
    }

    /// The mistake that is planted.
    pub fn active() -> Option<Planted> {
        ACTIVE.get()
    }

    pub(crate) fn is(bug: Planted) -> bool {
        active() == Some(bug)
    }
}

#[cfg(feature = "planted-bugs")]
pub use switch::{active, set};
#[cfg(feature = "planted-bugs")]
pub(crate) use switch::{is, set as plant};

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is(_bug: Planted) -> bool {
    false
}

/// Plants what another thread has planted: nothing without the feature.
#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn plant(_bug: Option<Planted>) {}

/// The mistake that is planted: none without the feature.
#[cfg(not(feature = "planted-bugs"))]
pub const fn active() -> Option<Planted> {
    None
}
