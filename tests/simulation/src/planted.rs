//! Injected bugs that random seeds must find, as mutation tests of the simulation.
//!
//! One bug at a time is enabled per thread, and the hosts and cores check for it. Without the
//! `planted-bugs` feature the checks compile to nothing.
//!
//! | name | bug | symptom |
//! |---|---|---|
//! | `fsync-skipped` | A store never syncs its log. | lost writes after a power loss |
//! | `clock-before-engine` | A lease read uses the time of the worker's last iteration. | stale read |
//! | `engine-before-delegate` | A lease read reads the engine before it loads the delegate. | stale read |
//! | `restarted-voter-votes` | A voter votes immediately after a restart. | two leases |
//! | `lease-kept-after-transfer` | The lease resumes while `MsgTimeoutNow` is in flight. | two leases |
//! | `vote-before-hard-state` | A vote is sent before it is durable. | two leaders in a term |
//! | `tso-bound-read-too-early` | A PD leader reads the TSO bound as soon as it is elected. | timestamp regression |
//! | `lease-renewed-during-split` | A leader renews its lease between commit and apply of a split. | two leases |
//! | `epoch-unchecked-at-apply` | A write proposed after a split is applied to the split-off range. | replicas differ |
//! | `split-not-synced` | A power loss undoes a split, and its replay resets the new regions' Raft state. | lost writes |
//! | `log-truncated-before-flush` | The log is truncated beyond the flushed index. | a store cannot start |
//! | `log-kept-on-resume` | A resumed snapshot installation skips the log reset. | a store cannot start |
//! | `reset-not-synced` | The log reset for a snapshot is not synced. | early acknowledgement |
//! | `snapshot-ahead-of-data` | A snapshot's index is ahead of its data. | replicas differ |
//! | `old-data-kept` | A snapshot is applied without clearing the old data. | replicas differ |
//! | `members-under-old-epoch` | A membership change keeps the old epoch. | replicas differ |
//! | `lease-kept-by-merge` | A leader keeps its lease after `PrepareMerge` commits. | two leases |
//! | `check-not-paused` | A consistency check hashes data from after its own entry. | a false difference |
//! | `merge-not-synced` | A power loss undoes a merge after the source's log is deleted. | a store cannot start |
//! | `write-past-rows` | Apply bypasses the row cache. | stale read |
//! | `pd-log-truncated-before-sync` | PD truncates its log before its state is synced. | PD cannot start |
//! | `pd-old-state-kept` | PD applies a snapshot without clearing the old state. | PD members differ |
//! | `pd-log-kept-on-resume` | PD starts with a snapshot's state and its old log. | PD cannot start |
//! | `pd-lost-member-counts` | A PD member that lost its directory votes immediately. | PD members differ |
//! | `rollback-without-proof` | A merge is rolled back although the target may still commit it. | two leases |
//! | `damaged-file-discarded-early` | A corrupt file is deleted while a replica has keys in it. | stale read |
//! | `damage-read-as-missing` | A read of corrupt data returns "not found". | stale read |
//! | `unknown-size-told` | An unknown region size is reported as known. | size too small |
//! | `moves-uncounted` | PD ignores the influence of running operators. | wrong scheduler counts |
//! | `lost-replicas-isolate` | A departing replica still counts for zone isolation. | no convergence |
//! | `rules-forget-voters` | Voters stay on stores that their rule excludes. | no convergence |
//! | `latch-freed-early` | A latch is released before its command's outcome is known. | lost update |
//! | `repeated-prewrite-locks` | A duplicate prewrite locks a key of a finished transaction. | lost update |
//! | `mark-forgotten` | A rollback writes no record, so a late prewrite succeeds. | lost update |
//! | `commit-below-minimum` | A commit ignores `min_commit_ts`. | a read misses a commit |
//! | `mark-raised-late` | A read raises `max_ts` only after reading. | a read misses a commit |
//! | `coming-unseen` | A read ignores in-memory locks. | a read misses a commit |
//! | `coming-dropped-early` | An in-memory lock is released before its write is applied. | a read misses a commit |
//! | `mark-not-synced` | A new leader does not sync `max_ts` with PD. | a read misses a commit |
//! | `sync-counts-for-later` | A sync covers writes made after it started. | early acknowledgement |
//! | `sync-counts-for-younger` | One finished sync completes all syncs in flight. | early acknowledgement |
//! | `round-overtakes` | A message is sent before earlier writes are durable. | early acknowledgement |
//! | `verdict-unconfirmed` | A deposed leader rejects a command based on stale data. | a deleted key exists |
//! | `resolved-one-page` | `ResolveLock` stops after the first page of locks. | a lock remains |
//! | `rests-while-values-expire` | A region hibernates although values have yet to expire. | a value outlives its TTL |
//! | `beats-renew-leases` | Store liveness heartbeats renew a hibernating leader's lease. | two leases |
//! | `silence-wakes-all` | One unreachable store wakes all regions. | too many wake-ups |
//! | `rests-with-all-only` | A region hibernates only if all its stores are live. | regions stay awake |
//! | `rests-cut-off` | An isolated leader keeps hibernating. | stale leader |
//! | `restart-unnoticed` | Hibernating followers miss the restart of their leader's store. | no leader for long |
//! | `async-primary-rolled-back` | An expired async-commit primary is rolled back. | a read misses a commit |
//! | `resolver-trusted` | `ResolveLock` applies any status that a client claims. | a committed key is rolled back |
//! | `pessimistic-lock-decides` | The SDK trusts the primary of a stale pessimistic lock. | a committed key is rolled back |
//! | `async-commit-decided-early` | The SDK decides by the secondaries before the primary's TTL expires. | a failed commit is visible |
//! | `status-keeps-max-ts` | `CheckTxnStatus` does not raise `max_ts`. | a read misses a commit |
//! | `wait-outlives-hibernation` | Lock waits expire only while their region is awake. | unanswered request |
//! | `upload-unconfirmed` | A backup names a data file whose upload has failed. | a backup is not intact |
//! | `manifest-overwritten` | A manifest is written without create-if-absent. | a backup is lost |
//! | `pins-ignored` | Pruning deletes a backup that is being restored. | the restore fails |
//! | `ingest-ignores-fence` | Apply accepts an ingest without the current token. | a later write is overwritten |
//! | `ttl-extended` | A restore restarts the TTLs. | an expiry changes |
//! | `ingest-stops-clock` | Ingested TTLs do not keep the region clock running. | a key never expires |
//! | `timestamp-before-fence` | A restore takes its timestamp before it fences. | a snapshot changes |
//! | `cluster-unchecked` | A backup writes to another cluster's repository. | two clusters share a repository |
//! | `barrier-omitted` | A backup sets no GC barrier. | GC removes its snapshot |
//! | `hole-ignored` | Coverage overlooks a hole between two intervals. | a wrong restore |
//! | `interval-unresolved` | An interval of changes ends without a checkpoint. | a wrong restore |
//! | `too-old-ignored` | A backup continues although its history is gone. | a wrong restore |
//! | `base-backdated` | A raw base claims a timestamp before its snapshot. | a wrong restore |
//! | `range-delete-skipped` | A restore skips range deletions. | a wrong restore |
//! | `merge-drops-versions` | A merge keeps only the newest changes. | a wrong restore |
//! | `parent-pruned` | Pruning removes a backup that a retained one continues. | a backup is unreadable |
//! | `garbage-ignores-pins` | Pruning deletes merged files that a restore is reading. | the restore fails |
//! | `reads-ignore-fence` | Clients can read a fenced region. | a read sees a partial restore |
//! | `export-rereads-engine` | Each page of a raw backup reads a new snapshot. | a wrong restore |
//! | `recovery-drops-log-tail` | A survivor applies only its committed entries. | a write that it holds is lost |
//! | `survivor-not-clipped` | A stale survivor keeps its whole range. | regions overlap |
//! | `lost-store-accepted` | Stores accept messages from lost stores. | a lost store serves |
//! | `old-generation-serves` | A replaced PD ignores the generation. | it issues timestamps |
//! | `ceiling-ignored` | A rebuilt PD trusts its own clock. | timestamps go back |
//! | `closed-without-quorum` | A leader closes a timestamp without a quorum. | a change below a closed timestamp |
//! | `vote-without-floor` | A vote does not carry the floor. | a change below a closed timestamp |
//! | `floor-not-synced` | The floor is not synced before a round is confirmed. | a change below a closed timestamp |
//! | `closing-ignores-memory-locks` | A round ignores in-memory locks. | a change below a closed timestamp |
//! | `closes-during-merge` | A round includes regions with a pending split or merge. | a change below a closed timestamp |
//! | `closed-before-applied` | A replica adopts a closed timestamp before it has applied its index. | a change below a closed timestamp |
//! | `stale-read-unchecked` | A stale read ignores the closed timestamp. | wrong stale read |
//! | `checkpoint-overtakes` | A checkpoint is queued before the changes that it covers. | a missed change |
//! | `scan-misses-live-changes` | The changes during a catch-up scan are dropped. | a missed change |
//! | `moved-version-is-change` | A moved or locked MVCC version is published as a change. | an invented change |
//! | `failed-swap-is-change` | A failed compare-and-swap is published as a change. | changes differ from rows |
//! | `merge-drops-changes` | A merge does not publish its source's last changes. | changes differ from rows |
//! | `history-loss-unchecked` | A catch-up scan ignores what GC has deleted. | a missed change |
//! | `history-not-sent` | A Raft snapshot leaves the history out. | a missed change |
//! | `snapshot-keeps-spans` | A watch continues across a Raft snapshot. | a missed change |
//! | `new-leader-stops-recording` | A new leader stops recording unless it knows of a watch. | needless `TooOld` |
//! | `stamp-per-entry` | The commands of an entry share one stamp. | two changes with one stamp |
//! | `locks-ignored-by-resolved` | The resolved timestamp ignores locks. | a missed change |
//! | `overflow-drops-silently` | A full queue drops changes without ending their span. | a missed change |
//! | `resume-skips-first-timestamp` | A resumed watch starts one timestamp late. | a missed change |
//!
//! The remaining transaction bugs are documented in the storage core's `planted` module.

/// An injected bug. Those without a comment are implemented in the cores or the SDK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The store host writes its log without syncing.
    FsyncSkipped,
    /// The store host checks a lease against the time of the worker's last iteration, as a cached
    /// coarse clock would. That time precedes the request.
    ///
    /// Reading a fresh clock before the engine would not be observable here. Suppose that a read is
    /// invoked at c, loads delegate D of term T at b, reads the clock at t and the engine at e,
    /// with c ≤ b ≤ t ≤ e. D's lease covers t, and D is still published after e.
    ///
    /// - The result is not too old. D is published only after an entry of T is applied, so at b the
    ///   engine has every write that an earlier term acknowledges. Writes of T are acknowledged
    ///   after they are applied here, and no later term has a leader before the lease ends. At e
    ///   the engine therefore has everything that was acknowledged or read by t, and hence by c.
    /// - The result is not too new. While D is published, nothing from a later term is submitted to
    ///   apply, and every later leader applies all of T before it serves reads.
    ///
    /// Only a time from before c is unsafe. The rule remains "engine, then clock", because it
    /// depends neither on c nor on an engine that only moves forward, which is untrue during a
    /// snapshot installation. In either order, replica reads may be ahead of the leader's.
    ClockBeforeEngine,
    /// The store host reads the engine before it loads the delegate. A new leader may apply up to
    /// its own term in between, so the stale result passes the check.
    EngineBeforeDelegate,
    RestartedVoterVotes,
    LeaseKeptAfterTransfer,
    VoteBeforeHardState,
    TsoBoundReadTooEarly,
    LeaseRenewedDuringSplit,
    EpochUncheckedAtApply,
    /// The storage core omits the replay, and the consensus crate overwrites existing Raft state.
    SplitNotSynced,
    LogTruncatedBeforeFlush,
    LogKeptOnResume,
    ResetNotSynced,
    SnapshotAheadOfData,
    OldDataKept,
    MembersUnderOldEpoch,
    LeaseKeptByMerge,
    MergeNotSynced,
    RollbackWithoutProof,
    CheckNotPaused,
    DamagedFileDiscardedEarly,
    DamageReadAsMissing,
    /// The store host writes to the data engine without updating the row cache.
    WritePastRows,
    PdLogTruncatedBeforeSync,
    PdOldStateKept,
    PdLogKeptOnResume,
    PdLostMemberCounts,
    UnknownSizeTold,
    MovesUncounted,
    LostReplicasIsolate,
    RulesForgetVoters,
    LatchFreedEarly,
    RepeatedPrewriteLocks,
    MarkForgotten,
    CommitBelowMinimum,
    MarkRaisedLate,
    ComingUnseen,
    ComingDroppedEarly,
    MarkNotSynced,
    AsyncPrimaryRolledBack,
    VerdictKeptOverTerms,
    CleanupOfAsyncPrimary,
    ResolverTrusted,
    PessimisticLockDecides,
    AsyncCommitDecidedEarly,
    StatusKeepsMaxTs,
    WaitOutlivesHibernation,
    StateBeforeLock,
    SecondaryUnmarked,
    StaleLockDecides,
    MarkKeptOverMerge,
    VerdictUnconfirmed,
    ResolvedOnePage,
    WaiterNotWoken,
    OldStartAccepted,
    ReadBelowSafePoint,
    SweepWithoutLatch,
    SyncCountsForLater,
    SyncCountsForYounger,
    RoundOvertakes,
    RestsWhileValuesExpire,
    BeatsRenewLeases,
    SilenceWakesAll,
    RestsWithAllOnly,
    RestsCutOff,
    RestartUnnoticed,
    UploadUnconfirmed,
    ManifestOverwritten,
    PinsIgnored,
    IngestIgnoresFence,
    TtlExtended,
    IngestStopsClock,
    TimestampBeforeFence,
    ClusterUnchecked,
    BarrierOmitted,
    HoleIgnored,
    IntervalUnresolved,
    TooOldIgnored,
    BaseBackdated,
    RangeDeleteSkipped,
    MergeDropsVersions,
    ParentPruned,
    GarbageIgnoresPins,
    ReadsIgnoreFence,
    ExportRereadsEngine,
    RecoveryDropsLogTail,
    SurvivorNotClipped,
    LostStoreAccepted,
    OldGenerationServes,
    ClosedWithoutQuorum,
    VoteWithoutFloor,
    FloorNotSynced,
    ClosingIgnoresMemoryLocks,
    ClosesDuringMerge,
    ClosedBeforeApplied,
    StaleReadUnchecked,
    CheckpointOvertakes,
    ScanMissesLiveChanges,
    MovedVersionIsChange,
    FailedSwapIsChange,
    MergeDropsChanges,
    HistoryLossUnchecked,
    HistoryNotSent,
    SnapshotKeepsSpans,
    NewLeaderStopsRecording,
    StampPerEntry,
    LocksIgnoredByResolved,
    OverflowDropsSilently,
    ResumeSkipsFirstTimestamp,
    CeilingIgnored,
}

impl Planted {
    pub const ALL: [Self; 110] = [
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
        Self::UploadUnconfirmed,
        Self::ManifestOverwritten,
        Self::PinsIgnored,
        Self::IngestIgnoresFence,
        Self::TtlExtended,
        Self::IngestStopsClock,
        Self::TimestampBeforeFence,
        Self::ClusterUnchecked,
        Self::BarrierOmitted,
        Self::HoleIgnored,
        Self::IntervalUnresolved,
        Self::TooOldIgnored,
        Self::BaseBackdated,
        Self::RangeDeleteSkipped,
        Self::MergeDropsVersions,
        Self::ParentPruned,
        Self::GarbageIgnoresPins,
        Self::ReadsIgnoreFence,
        Self::ExportRereadsEngine,
        Self::RecoveryDropsLogTail,
        Self::SurvivorNotClipped,
        Self::LostStoreAccepted,
        Self::OldGenerationServes,
        Self::ClosedWithoutQuorum,
        Self::VoteWithoutFloor,
        Self::FloorNotSynced,
        Self::ClosingIgnoresMemoryLocks,
        Self::ClosesDuringMerge,
        Self::ClosedBeforeApplied,
        Self::StaleReadUnchecked,
        Self::CheckpointOvertakes,
        Self::ScanMissesLiveChanges,
        Self::MovedVersionIsChange,
        Self::FailedSwapIsChange,
        Self::MergeDropsChanges,
        Self::HistoryLossUnchecked,
        Self::HistoryNotSent,
        Self::SnapshotKeepsSpans,
        Self::NewLeaderStopsRecording,
        Self::StampPerEntry,
        Self::LocksIgnoredByResolved,
        Self::OverflowDropsSilently,
        Self::ResumeSkipsFirstTimestamp,
        Self::CeilingIgnored,
    ];

    /// Returns the value for `--planted`.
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
            Self::UploadUnconfirmed => "upload-unconfirmed",
            Self::ManifestOverwritten => "manifest-overwritten",
            Self::PinsIgnored => "pins-ignored",
            Self::IngestIgnoresFence => "ingest-ignores-fence",
            Self::TtlExtended => "ttl-extended",
            Self::IngestStopsClock => "ingest-stops-clock",
            Self::TimestampBeforeFence => "timestamp-before-fence",
            Self::ClusterUnchecked => "cluster-unchecked",
            Self::BarrierOmitted => "barrier-omitted",
            Self::HoleIgnored => "hole-ignored",
            Self::IntervalUnresolved => "interval-unresolved",
            Self::TooOldIgnored => "too-old-ignored",
            Self::BaseBackdated => "base-backdated",
            Self::RangeDeleteSkipped => "range-delete-skipped",
            Self::MergeDropsVersions => "merge-drops-versions",
            Self::ParentPruned => "parent-pruned",
            Self::GarbageIgnoresPins => "garbage-ignores-pins",
            Self::ReadsIgnoreFence => "reads-ignore-fence",
            Self::ExportRereadsEngine => "export-rereads-engine",
            Self::RecoveryDropsLogTail => "recovery-drops-log-tail",
            Self::SurvivorNotClipped => "survivor-not-clipped",
            Self::LostStoreAccepted => "lost-store-accepted",
            Self::OldGenerationServes => "old-generation-serves",
            Self::ClosedWithoutQuorum => "closed-without-quorum",
            Self::VoteWithoutFloor => "vote-without-floor",
            Self::FloorNotSynced => "floor-not-synced",
            Self::ClosingIgnoresMemoryLocks => "closing-ignores-memory-locks",
            Self::ClosesDuringMerge => "closes-during-merge",
            Self::ClosedBeforeApplied => "closed-before-applied",
            Self::StaleReadUnchecked => "stale-read-unchecked",
            Self::CheckpointOvertakes => "checkpoint-overtakes",
            Self::ScanMissesLiveChanges => "scan-misses-live-changes",
            Self::MovedVersionIsChange => "moved-version-is-change",
            Self::FailedSwapIsChange => "failed-swap-is-change",
            Self::MergeDropsChanges => "merge-drops-changes",
            Self::HistoryLossUnchecked => "history-loss-unchecked",
            Self::HistoryNotSent => "history-not-sent",
            Self::SnapshotKeepsSpans => "snapshot-keeps-spans",
            Self::NewLeaderStopsRecording => "new-leader-stops-recording",
            Self::StampPerEntry => "stamp-per-entry",
            Self::LocksIgnoredByResolved => "locks-ignored-by-resolved",
            Self::OverflowDropsSilently => "overflow-drops-silently",
            Self::ResumeSkipsFirstTimestamp => "resume-skips-first-timestamp",
            Self::CeilingIgnored => "ceiling-ignored",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;
    use yadkv_backup::planted::{self as backup, Planted as Backup};
    use yadkv_client::planted::{self as client, Planted as Client};
    use yadkv_consensus::planted::{self as consensus, Planted as Consensus};
    use yadkv_placement_core::planted::{self as placement, Planted as Placement};
    use yadkv_storage_core::planted::{self as storage, Planted as Storage};

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Enables a bug for all code on this thread, or disables it with `None`.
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
        backup::set(match bug {
            Some(Planted::UploadUnconfirmed) => Some(Backup::UploadUnconfirmed),
            Some(Planted::ManifestOverwritten) => Some(Backup::ManifestOverwritten),
            Some(Planted::PinsIgnored) => Some(Backup::PinsIgnored),
            Some(Planted::TtlExtended) => Some(Backup::TtlExtended),
            Some(Planted::TimestampBeforeFence) => Some(Backup::TimestampBeforeFence),
            Some(Planted::ClusterUnchecked) => Some(Backup::ClusterUnchecked),
            Some(Planted::BarrierOmitted) => Some(Backup::BarrierOmitted),
            Some(Planted::HoleIgnored) => Some(Backup::HoleIgnored),
            Some(Planted::IntervalUnresolved) => Some(Backup::IntervalUnresolved),
            Some(Planted::TooOldIgnored) => Some(Backup::TooOldIgnored),
            Some(Planted::BaseBackdated) => Some(Backup::BaseBackdated),
            Some(Planted::RangeDeleteSkipped) => Some(Backup::RangeDeleteSkipped),
            Some(Planted::MergeDropsVersions) => Some(Backup::MergeDropsVersions),
            Some(Planted::ParentPruned) => Some(Backup::ParentPruned),
            Some(Planted::GarbageIgnoresPins) => Some(Backup::GarbageIgnoresPins),
            _ => None,
        });
        storage::set(match bug {
            Some(Planted::LostStoreAccepted) => Some(Storage::LostStoreAccepted),
            Some(Planted::ClosedWithoutQuorum) => Some(Storage::ClosedWithoutQuorum),
            Some(Planted::VoteWithoutFloor) => Some(Storage::VoteWithoutFloor),
            Some(Planted::FloorNotSynced) => Some(Storage::FloorNotSynced),
            Some(Planted::ClosingIgnoresMemoryLocks) => Some(Storage::ClosingIgnoresMemoryLocks),
            Some(Planted::ClosesDuringMerge) => Some(Storage::ClosesDuringMerge),
            Some(Planted::ClosedBeforeApplied) => Some(Storage::ClosedBeforeApplied),
            Some(Planted::StaleReadUnchecked) => Some(Storage::StaleReadUnchecked),
            Some(Planted::CheckpointOvertakes) => Some(Storage::CheckpointOvertakes),
            Some(Planted::ScanMissesLiveChanges) => Some(Storage::ScanMissesLiveChanges),
            Some(Planted::MovedVersionIsChange) => Some(Storage::MovedVersionIsChange),
            Some(Planted::FailedSwapIsChange) => Some(Storage::FailedSwapIsChange),
            Some(Planted::MergeDropsChanges) => Some(Storage::MergeDropsChanges),
            Some(Planted::HistoryLossUnchecked) => Some(Storage::HistoryLossUnchecked),
            Some(Planted::HistoryNotSent) => Some(Storage::HistoryNotSent),
            Some(Planted::SnapshotKeepsSpans) => Some(Storage::SnapshotKeepsSpans),
            Some(Planted::NewLeaderStopsRecording) => Some(Storage::NewLeaderStopsRecording),
            Some(Planted::StampPerEntry) => Some(Storage::StampPerEntry),
            Some(Planted::LocksIgnoredByResolved) => Some(Storage::LocksIgnoredByResolved),
            Some(Planted::OverflowDropsSilently) => Some(Storage::OverflowDropsSilently),
            Some(Planted::ResumeSkipsFirstTimestamp) => Some(Storage::ResumeSkipsFirstTimestamp),
            Some(Planted::RecoveryDropsLogTail) => Some(Storage::RecoveryDropsLogTail),
            Some(Planted::IngestIgnoresFence) => Some(Storage::IngestIgnoresFence),
            Some(Planted::IngestStopsClock) => Some(Storage::IngestStopsClock),
            Some(Planted::ReadsIgnoreFence) => Some(Storage::ReadsIgnoreFence),
            Some(Planted::ExportRereadsEngine) => Some(Storage::ExportRereadsEngine),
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
            Some(Planted::CeilingIgnored) => Some(Placement::CeilingIgnored),
            Some(Planted::OldGenerationServes) => Some(Placement::OldGenerationServes),
            Some(Planted::SurvivorNotClipped) => Some(Placement::SurvivorNotClipped),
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

    /// Returns this thread's injected bug.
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

/// Does nothing without the `planted-bugs` feature.
#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn plant(_bug: Option<Planted>) {}

/// Returns `None` without the `planted-bugs` feature.
#[cfg(not(feature = "planted-bugs"))]
pub const fn active() -> Option<Planted> {
    None
}
