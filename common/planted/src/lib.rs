//! Injected bugs, which prove that the tests detect the violation of each safety rule.
//!
//! One bug at a time is enabled per thread, and the code that enforces a rule asks [`is`] whether
//! to break it. Without the feature `planted-bugs`, which no released binary has, that check is a
//! constant `false`.
//!
//! A new bug needs a row in the table below, and a row in the simulation's test `planted_bugs`,
//! which says how it is found.

/// Declares each bug with its variant and its name.
macro_rules! bugs {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// A bug to inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            $($(#[$doc])* $variant,)*
        }

        impl Planted {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the value for `--planted`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

bugs! {
    // The simulation's store host.
    /// The store host writes to the data engine without updating the row cache.
    RowCacheBypassed = "row-cache-bypassed",

    // The engine.
    /// A confirmed gap serves every snapshot since its suspicion, including one that lacks a deletion on which it rests.
    GapServesOldSnapshot = "gap-serves-old-snapshot",

    // The consensus crate.
    /// A voter skips the vote hold after a restart, although it may just have confirmed a lease.
    RestartedVoterVotes = "restarted-voter-votes",
    /// A leader resumes its lease after a transfer times out, while `MsgTimeoutNow` is still in
    /// flight.
    LeaseKeptAfterTransfer = "lease-kept-after-transfer",
    /// A vote is sent before it is durable, so the replica may vote twice in a term after a crash.
    VoteBeforeHardState = "vote-before-hard-state",
    /// A round without writes sends its messages before earlier rounds are durable.
    RoundOvertakes = "round-overtakes",

    // The store's core.
    /// A request has no deadline, so an overloaded store works for callers who have gone.
    DeadlineIgnored = "deadline-ignored",
    /// A worker does not ask its driver to sync the log, and so acknowledges entries that are only written.
    FsyncSkipped = "fsync-skipped",
    /// A read checks its lease against a time from before the request, as it would with a cached clock.
    ///
    /// Reading a fresh clock before the engine would not be observable. Suppose that a read is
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
    ClockBeforeEngine = "clock-before-engine",
    /// A lease read accesses the engine before it loads the delegate. A new leader may apply up to
    /// its own term in between, so the stale result passes the check.
    EngineBeforeDelegate = "engine-before-delegate",
    /// A recovery applies only the entries that the survivor knows to be committed.
    RecoveryDropsLogTail = "recovery-drops-log-tail",
    /// A store that a recovery has declared lost gets its clearance, and the others accept its messages.
    LostStoreAccepted = "lost-store-accepted",
    /// A stale replica is destroyed although no live quorum has its keys.
    LastCopyDestroyed = "last-copy-destroyed",
    /// A store serves at once after a pause.
    PauseUnnoticed = "pause-unnoticed",
    /// A store serves from an old copy of its directory.
    OutdatedStoreServes = "outdated-store-serves",
    /// A region hibernates with pending TTLs, which stops its clock.
    HibernatesWithPendingTtl = "hibernates-with-pending-ttl",
    /// Store liveness heartbeats renew a hibernating leader's lease.
    LivenessRenewsLease = "liveness-renews-lease",
    /// Any unresponsive store wakes all hibernating regions.
    DeadStoreWakesAll = "dead-store-wakes-all",
    /// A region hibernates only if all its stores are alive.
    HibernationNeedsAllStores = "hibernation-needs-all-stores",
    /// A partitioned leader keeps hibernating.
    HibernatesWithoutQuorum = "hibernates-without-quorum",
    /// Hibernating peers do not notice that their leader's store has restarted.
    RestartUnnoticed = "restart-unnoticed",
    /// A leader renews its lease while a split is committed but not applied.
    LeaseRenewedDuringSplit = "lease-renewed-during-split",
    /// Apply does not recheck a command's epoch, and writes do not wait for a split.
    EpochUncheckedAtApply = "epoch-unchecked-at-apply",
    /// A leader proposes every copy of a raw write.
    CopyExecuted = "copy-executed",
    /// A store takes a write for new although a restart or a snapshot has cost it the receipt.
    ReceiptGapIgnored = "receipt-gap-ignored",
    /// A new leader proposes a raw write before it has applied the entries of earlier terms.
    CopyOvertakesApply = "copy-overtakes-apply",
    /// A split that a crash has undone is not replayed at startup, and the consensus crate overwrites
    /// the Raft state of its new regions.
    SplitNotSynced = "split-not-synced",
    /// The log is compacted beyond the durable applied index.
    LogTruncatedBeforeFlush = "log-truncated-before-flush",
    /// An interrupted snapshot installation resumes without resetting the log.
    LogKeptOnResume = "log-kept-on-resume",
    /// A snapshot's index is read later than its data.
    SnapshotAheadOfData = "snapshot-ahead-of-data",
    /// A snapshot is ingested without deleting the old data.
    OldDataKept = "old-data-kept",
    /// The log reset for a snapshot is not synced before the data is ingested.
    ResetNotSynced = "reset-not-synced",
    /// A membership change does not increment `conf_ver`.
    ConfVerNotRaised = "conf-ver-not-raised",
    /// A leader serves under its lease while its PrepareMerge is committed.
    LeaseKeptByMerge = "lease-kept-by-merge",
    /// The data engine is not synced before a merge source's log is deleted.
    MergeNotSynced = "merge-not-synced",
    /// A merge source rolls back although its target may still commit the merge.
    RollbackWithoutProof = "rollback-without-proof",
    /// A consistency check includes writes that follow its entry.
    CheckNotPaused = "check-not-paused",
    /// A corrupt file is discarded while a live replica overlaps it.
    CorruptFileDiscardedEarly = "corrupt-file-discarded-early",
    /// A read reports corrupt data as not found.
    CorruptionReadAsMissing = "corruption-read-as-missing",
    /// An unknown region size is reported as known.
    UnknownSizeReported = "unknown-size-reported",
    /// Latches are released after evaluation, before the outcome is known.
    LatchFreedEarly = "latch-freed-early",
    /// A prewrite ignores its transaction's commit and rollback records.
    RepeatedPrewriteLocks = "repeated-prewrite-locks",
    /// A rollback writes no rollback record.
    RollbackRecordOmitted = "rollback-record-omitted",
    /// A commit ignores the `min_commit_ts` that readers have pushed.
    CommitBelowMinimum = "commit-below-minimum",
    /// A read raises `max_ts` after reading the engine.
    MaxTsRaisedLate = "max-ts-raised-late",
    /// Reads ignore in-memory locks.
    MemoryLocksIgnored = "memory-locks-ignored",
    /// In-memory locks are released on proposal instead of on apply.
    MemoryLocksDroppedEarly = "memory-locks-dropped-early",
    /// A new leader uses `max_ts` without syncing it.
    MaxTsNotSynced = "max-ts-not-synced",
    /// `CheckTxnStatus` rolls back an expired async-commit primary.
    AsyncPrimaryRolledBack = "async-primary-rolled-back",
    /// A command evaluated in one term is proposed in another.
    EvaluationKeptOverTerms = "evaluation-kept-over-terms",
    /// A read-only command result is sent without confirming the lease.
    ReadOnlyResultUnconfirmed = "read-only-result-unconfirmed",
    /// A region-wide `ResolveLock` reports success after its first page.
    ResolvedOnePage = "resolved-one-page",
    /// `Cleanup` rolls back an async-commit primary.
    CleanupOfAsyncPrimary = "cleanup-of-async-primary",
    /// `ResolveLock` applies whatever status a client claims for a lock.
    ResolverTrusted = "resolver-trusted",
    /// `CheckTxnStatus` does not raise `max_ts`.
    StatusKeepsMaxTs = "status-keeps-max-ts",
    /// Lock waits expire only while their region is awake.
    WaitOutlivesHibernation = "wait-outlives-hibernation",
    /// A cached read loads the version before the lock.
    VersionBeforeLock = "version-before-lock",
    /// `CheckSecondaryLocks` writes no rollback record on an unlocked key.
    SecondaryNotRolledBack = "secondary-not-rolled-back",
    /// A lock is granted to a transaction that has ended at its key.
    StaleLockDecides = "stale-lock-decides",
    /// A merged region keeps the target's `max_ts` without syncing it.
    MaxTsKeptOverMerge = "max-ts-kept-over-merge",
    /// Releasing a lock does not wake its waiter.
    WaiterNotWoken = "waiter-not-woken",
    /// A transaction may start below the safe point.
    OldStartAccepted = "old-start-accepted",
    /// Reads do not check the safe point.
    ReadBelowSafePoint = "read-below-safe-point",
    /// GC takes no latches.
    GcWithoutLatch = "gc-without-latch",
    /// Transactional keys never expire.
    ExpiryIgnored = "expiry-ignored",
    /// Apply accepts an ingest whose token is not that of the current fence.
    IngestIgnoresFence = "ingest-ignores-fence",
    /// Ingested expiry times do not keep the region clock running.
    IngestStopsClock = "ingest-stops-clock",
    /// Clients can read a fenced region.
    ReadsIgnoreFence = "reads-ignore-fence",
    /// Each page of an export reads a new engine snapshot.
    ExportRereadsEngine = "export-rereads-engine",
    /// A sync is assumed to cover writes made while it was running.
    SyncCountsForLater = "sync-counts-for-later",
    /// The completion of one sync is counted for all syncs in flight.
    SyncCountsForYounger = "sync-counts-for-younger",
    /// A leader closes a timestamp without a quorum.
    ClosedWithoutQuorum = "closed-without-quorum",
    /// A vote does not carry the floor.
    VoteWithoutFloor = "vote-without-floor",
    /// The floor is not synced before a round is confirmed.
    FloorNotSynced = "floor-not-synced",
    /// A round ignores in-memory locks.
    ClosingIgnoresMemoryLocks = "closing-ignores-memory-locks",
    /// A round includes regions with a pending split or merge.
    ClosesDuringMerge = "closes-during-merge",
    /// A replica adopts a closed timestamp before it has applied its index.
    ClosedBeforeApplied = "closed-before-applied",
    /// A stale read ignores the closed timestamp.
    StaleReadUnchecked = "stale-read-unchecked",
    /// A checkpoint is queued before the changes that it covers.
    CheckpointOvertakes = "checkpoint-overtakes",
    /// The changes during a catch-up scan are dropped.
    ScanMissesLiveChanges = "scan-misses-live-changes",
    /// A moved or locked MVCC version is published as a change.
    MovedVersionIsChange = "moved-version-is-change",
    /// A failed compare-and-swap is published as a change.
    FailedSwapIsChange = "failed-swap-is-change",
    /// A merge does not publish its source's last changes.
    MergeDropsChanges = "merge-drops-changes",
    /// A catch-up scan ignores what GC has deleted.
    HistoryLossUnchecked = "history-loss-unchecked",
    /// A Raft snapshot leaves the history out.
    HistoryNotSent = "history-not-sent",
    /// A watch continues across a Raft snapshot.
    SnapshotKeepsSpans = "snapshot-keeps-spans",
    /// A new leader stops recording unless it knows of a watch.
    NewLeaderStopsRecording = "new-leader-stops-recording",
    /// The commands of an entry share one stamp.
    StampPerEntry = "stamp-per-entry",
    /// The resolved timestamp ignores locks.
    LocksIgnoredByResolved = "locks-ignored-by-resolved",
    /// A full queue drops changes without ending their span.
    OverflowDropsSilently = "overflow-drops-silently",
    /// A resumed watch starts one timestamp late.
    ResumeSkipsFirstTimestamp = "resume-skips-first-timestamp",
    /// A catch-up resolves a timestamp of which it has sent only some changes.
    CatchUpResolvesEarly = "catch-up-resolves-early",

    // PD's core.
    /// A PD keeps serving stores that know a later generation.
    OldGenerationServes = "old-generation-serves",
    /// A PD that has been rolled back keeps serving.
    PdRollbackUnnoticed = "pd-rollback-unnoticed",
    /// A PD issues timestamps before a store has confirmed it.
    UnconfirmedPdServes = "unconfirmed-pd-serves",
    /// A rebuilt PD starts its timestamps at its own clock.
    CeilingIgnored = "ceiling-ignored",
    /// A new leader reads the timestamp bound before applying an entry of its own term, and may
    /// miss its predecessor's last increase.
    TsoBoundReadTooEarly = "tso-bound-read-too-early",
    /// The log is truncated before the state engine has persisted the entries' effects.
    PdLogTruncatedBeforeSync = "pd-log-truncated-before-sync",
    /// A snapshot is installed without clearing the old state.
    PdOldStateKept = "pd-old-state-kept",
    /// A snapshot installation resumes after a crash without resetting the log.
    PdLogKeptOnResume = "pd-log-kept-on-resume",
    /// A member that restarts with an empty directory votes immediately.
    PdLostMemberCounts = "pd-lost-member-counts",
    /// Running operators are left out of the projected store load.
    MovesUncounted = "moves-uncounted",
    /// Replicas on lost or draining stores count for isolation, which blocks repairs that would
    /// share a zone.
    LostReplicasIsolate = "lost-replicas-isolate",
    /// A region with a learner counts as being under repair, so that it is never balanced.
    LearnersStopBalancing = "learners-stop-balancing",
    /// Voters stay on stores that their placement rule forbids.
    RulesForgetVoters = "rules-forget-voters",
    /// A tenant's lookup of a foreign key returns the id of the region that has the key.
    ForeignRegionNamed = "foreign-region-named",

    // Disaster recovery.
    /// A recovery gives a stale survivor its whole range, although healthy regions own a part of it.
    SurvivorNotClipped = "survivor-not-clipped",

    // Backup and restore.
    /// A backup goes on although the upload of a data file has failed.
    UploadUnconfirmed = "upload-unconfirmed",
    /// A manifest overwrites another one with the same sequence number.
    ManifestOverwritten = "manifest-overwritten",
    /// Pruning deletes a backup that a restore has pinned.
    PinsIgnored = "pins-ignored",
    /// A restore gives every key the TTL that it had left in the backup.
    TtlExtended = "ttl-extended",
    /// A restore takes the timestamp of its versions before it raises the fence.
    TimestampBeforeFence = "timestamp-before-fence",
    /// A backup writes to the repository of another cluster.
    ClusterUnchecked = "cluster-unchecked",
    /// A backup does not hold back GC.
    BarrierOmitted = "barrier-omitted",
    /// Coverage takes two intervals for one, although there is a hole between them.
    HoleIgnored = "hole-ignored",
    /// An interval ends when PD's time has passed it, without waiting for a checkpoint.
    IntervalUnresolved = "interval-unresolved",
    /// A task claims its whole interval although the history is gone.
    TooOldIgnored = "too-old-ignored",
    /// A raw base gets the timestamp of its task instead of that of its snapshot.
    BaseBackdated = "base-backdated",
    /// A restore skips the range deletions.
    RangeDeleteSkipped = "range-delete-skipped",
    /// A merge keeps only the newest change of each key.
    MergeDropsVersions = "merge-drops-versions",
    /// Pruning removes a backup that a retained one continues.
    ParentPruned = "parent-pruned",
    /// Pruning deletes the files that a merge has replaced although their backup is pinned.
    GarbageIgnoresPins = "garbage-ignores-pins",
    /// Pruning removes the older backups without reading the newest one back.
    PruneTrustsNewest = "prune-trusts-newest",
    /// A store rejects a restored row that is as large as the largest one that a transaction can write.
    IngestLimitTooLow = "ingest-limit-too-low",
    /// A restore takes the newest time that all keyspaces have in common.
    OldestTimeForAll = "oldest-time-for-all",
    /// Pruning applies its own retention time to the backups of a schedule that keeps them for longer.
    ScheduleKeepIgnored = "schedule-keep-ignored",

    // Contended keys in the store core.
    /// A read that has waited for a lock takes that transaction for finished, and passes its lock.
    WokenReadSkipsLock = "woken-read-skips-lock",
    /// A member of a group does not see the rows of its predecessors.
    GroupIgnoresOverlay = "group-ignores-overlay",
    /// A member of a group that writes nothing is answered before the group is applied.
    GroupAnswersEarly = "group-answers-early",
    /// Each member of a group replaces the in-memory locks of its predecessors.
    GroupKeepsLastMemoryLock = "group-keeps-last-memory-lock",
    /// A blind write commits above the key's last commit without asking PD.
    BlindCountsUp = "blind-counts-up",
    /// A blind write releases its in-memory lock while it waits for PD, and keeps its commit timestamp.
    BlindTimestampBeforeLock = "blind-timestamp-before-lock",
    /// A blind write does not look for its own commit.
    BlindSkipsStatus = "blind-skips-status",

    // The SDK. It is published without this crate, so the simulation passes these on to it.
    /// The status of the primary that a pessimistic lock names is taken for that of its transaction.
    PessimisticLockDecides = "pessimistic-lock-decides",
    /// An async-commit transaction is decided by its secondary locks before the primary's TTL is over.
    AsyncCommitDecidedEarly = "async-commit-decided-early",
    /// The status of one transaction is applied to all locks with its start timestamp.
    StatusSharedByTimestamp = "status-shared-by-timestamp",
    /// A lock whose primary can never decide it is not rolled back.
    OrphanLockKept = "orphan-lock-kept",
    /// A cursor that is too old for some keys resets only their span.
    ResetOfOneSpan = "reset-of-one-span",
    /// A snapshot whose session is lost starts again at its first key.
    SnapshotStartsOver = "snapshot-starts-over",
    /// A prewrite accepts a pessimistic lock that was lost and taken again.
    RelockAccepted = "relock-accepted",
    /// A serializable transaction that a reader has pushed commits without validating again.
    PushedWithoutValidation = "pushed-without-validation",
    /// A serializable transaction does not validate the keys and ranges in which it found nothing.
    ValidatesFoundKeysOnly = "validates-found-keys-only",
    /// A validation ignores the locks of the transactions that the snapshot's reads have pushed.
    ValidationKeepsPushed = "validation-keeps-pushed",
    /// A locked key is read from the snapshot, and that causes no conflict.
    LockedKeyReadsSnapshot = "locked-key-reads-snapshot",
    /// A transaction counts as aborted if it has not committed yet, and is not rolled back.
    OutcomeOnlyRead = "outcome-only-read",
    /// A key that was read and then locked causes no conflict, although it had changed in between.
    LateLockValidates = "late-lock-validates",
    /// A key whose prewrite got no response is not rolled back.
    LostPrewriteNotRolledBack = "lost-prewrite-not-rolled-back",
    /// An escalated attempt reads at its start timestamp, which is older than its locks.
    LockedReadsMixSnapshots = "locked-reads-mix-snapshots",
    /// A transaction that has read is sent as a blind write.
    ReaderMarkedBlind = "reader-marked-blind",
    /// A blind write reports a conflict although an attempt without a response may still commit.
    BlindConflictTrusted = "blind-conflict-trusted",
    /// A blind write may overwrite any later commit.
    BlindWaiverUnbounded = "blind-waiver-unbounded",
    /// `retry` never locks the keys of a transaction that has lost a conflict.
    NeverEscalates = "never-escalates",
    /// A lease's fence is checked at the snapshot, but not at the commit.
    FenceNotValidated = "fence-not-validated",
    /// A lease is taken over without waiting for its holder's time.
    LeaseTakenEarly = "lease-taken-early",
    /// A scan that skips locked keys returns a key without locking it.
    SkippingScanLocksNothing = "skipping-scan-locks-nothing",
    /// A counter that the client has locked is computed as if it had no value.
    CounterIgnoresValue = "counter-ignores-value",
    /// A transaction overwrites a key that it has read, although that has expired since.
    ExpiryNotValidated = "expiry-not-validated",

    // The etcd front.
    /// A leader responds to a batch without rows although another front may have taken over.
    EtcdBatchUnconfirmed = "etcd-batch-unconfirmed",
    /// A read joins a barrier that has already begun.
    EtcdBarrierJoined = "etcd-barrier-joined",
    /// The cleaner deletes the newest rows first.
    EtcdCleansOutOfOrder = "etcd-cleans-out-of-order",
    /// A put whose grant has been cleaned is loaded without its lease.
    EtcdLoadNeedsGrant = "etcd-load-needs-grant",
    /// A value that is missing from the stores is served as empty.
    EtcdMissingValueServed = "etcd-missing-value-served",
    /// A progress notification does not wait for the watchers that are behind.
    EtcdProgressOvertakes = "etcd-progress-overtakes",
}

impl Planted {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// Whether this build can inject bugs.
pub const ENABLED: bool = cfg!(feature = "planted-bugs");

thread_local! {
    static ACTIVE: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into all code that this thread runs from now on. `None` removes it.
///
/// # Panics
///
/// Panics on a bug unless the build is [`ENABLED`], because a test would then prove nothing.
pub fn set(bug: Option<Planted>) {
    assert!(ENABLED || bug.is_none(), "the feature planted-bugs is off");
    ACTIVE.set(bug);
}

/// Returns this thread's injected bug.
#[inline]
pub fn active() -> Option<Planted> {
    if ENABLED { ACTIVE.get() } else { None }
}

/// Returns whether this thread must behave as if it had the bug.
#[inline]
pub fn is(bug: Planted) -> bool {
    ENABLED && active() == Some(bug)
}
