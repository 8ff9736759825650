//! Injected bugs, which prove that the tests detect the violation of each safety rule.
//!
//! A bug is enabled per thread and checked where its rule is enforced. This needs the
//! `planted-bugs` feature, which no released binary has.

/// A bug to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A recovery applies only the entries that the survivor knows to be committed.
    RecoveryDropsLogTail,
    /// A store accepts the messages of a store that a recovery has declared lost.
    LostStoreAccepted,
    /// A region hibernates with pending TTLs, which stops its clock.
    RestsWhileValuesExpire,
    /// Store liveness heartbeats renew a hibernating leader's lease.
    BeatsRenewLeases,
    /// Any unresponsive store wakes all hibernating regions.
    SilenceWakesAll,
    /// A region hibernates only if all its stores are alive.
    RestsWithAllOnly,
    /// A partitioned leader keeps hibernating.
    RestsCutOff,
    /// Hibernating peers do not notice that their leader's store has restarted.
    RestartUnnoticed,
    /// A leader renews its lease while a split is committed but not applied.
    LeaseRenewedDuringSplit,
    /// Apply does not recheck a command's epoch, and writes do not wait for a split.
    EpochUncheckedAtApply,
    /// A split that a crash has undone is not replayed at startup.
    SplitNotSynced,
    /// The log is compacted beyond the durable applied index.
    LogTruncatedBeforeFlush,
    /// An interrupted snapshot installation resumes without resetting the log.
    LogKeptOnResume,
    /// A snapshot's index is read later than its data.
    SnapshotAheadOfData,
    /// A snapshot is ingested without deleting the old data.
    OldDataKept,
    /// The log reset for a snapshot is not synced before the data is ingested.
    ResetNotSynced,
    /// A membership change does not increment `conf_ver`.
    MembersUnderOldEpoch,
    /// A leader serves under its lease while its PrepareMerge is committed.
    LeaseKeptByMerge,
    /// The data engine is not synced before a merge source's log is deleted.
    MergeNotSynced,
    /// A merge source rolls back although its target may still commit the merge.
    RollbackWithoutProof,
    /// A consistency check includes writes that follow its entry.
    CheckNotPaused,
    /// A corrupt file is discarded while a live replica overlaps it.
    DamagedFileDiscardedEarly,
    /// A read reports corrupt data as not found.
    DamageReadAsMissing,
    /// An unknown region size is reported as known.
    UnknownSizeTold,
    /// Latches are released after evaluation, before the outcome is known.
    LatchFreedEarly,
    /// A prewrite ignores its transaction's commit and rollback records.
    RepeatedPrewriteLocks,
    /// A rollback writes no rollback record.
    MarkForgotten,
    /// A commit ignores the `min_commit_ts` that readers have pushed.
    CommitBelowMinimum,
    /// A read raises `max_ts` after reading the engine.
    MarkRaisedLate,
    /// Reads ignore in-memory locks.
    ComingUnseen,
    /// In-memory locks are released on proposal instead of on apply.
    ComingDroppedEarly,
    /// A new leader uses `max_ts` without syncing it.
    MarkNotSynced,
    /// `CheckTxnStatus` rolls back an expired async-commit primary.
    AsyncPrimaryRolledBack,
    /// A command evaluated in one term is proposed in another.
    VerdictKeptOverTerms,
    /// A read-only command result is sent without confirming the lease.
    VerdictUnconfirmed,
    /// A region-wide `ResolveLock` reports success after its first page.
    ResolvedOnePage,
    /// `Cleanup` rolls back an async-commit primary.
    CleanupOfAsyncPrimary,
    /// `ResolveLock` applies whatever status a client claims for a lock.
    ResolverTrusted,
    /// `CheckTxnStatus` does not raise `max_ts`.
    StatusKeepsMaxTs,
    /// Lock waits expire only while their region is awake.
    WaitOutlivesHibernation,
    /// A cached read loads the version before the lock.
    StateBeforeLock,
    /// `CheckSecondaryLocks` writes no rollback record on an unlocked key.
    SecondaryUnmarked,
    /// A lock is granted to a transaction that has ended at its key.
    StaleLockDecides,
    /// A merged region keeps the target's `max_ts` without syncing it.
    MarkKeptOverMerge,
    /// Releasing a lock does not wake its waiter.
    WaiterNotWoken,
    /// A transaction may start below the safe point.
    OldStartAccepted,
    /// Reads do not check the safe point.
    ReadBelowSafePoint,
    /// GC takes no latches.
    SweepWithoutLatch,
    /// Apply accepts an ingest whose token is not that of the current fence.
    IngestIgnoresFence,
    /// Ingested expiry times do not keep the region clock running.
    IngestStopsClock,
    /// Clients can read a fenced region.
    ReadsIgnoreFence,
    /// Each page of an export reads a new engine snapshot.
    ExportRereadsEngine,
    /// A sync is assumed to cover writes made while it was running.
    SyncCountsForLater,
    /// The completion of one sync is counted for all syncs in flight.
    SyncCountsForYounger,
    /// A leader closes a timestamp without a quorum.
    ClosedWithoutQuorum,
    /// A vote does not carry the floor.
    VoteWithoutFloor,
    /// The floor is not synced before a round is confirmed.
    FloorNotSynced,
    /// A round ignores in-memory locks.
    ClosingIgnoresMemoryLocks,
    /// A round includes regions with a pending split or merge.
    ClosesDuringMerge,
    /// A replica adopts a closed timestamp before it has applied its index.
    ClosedBeforeApplied,
    /// A stale read ignores the closed timestamp.
    StaleReadUnchecked,
    /// A checkpoint is queued before the changes that it covers.
    CheckpointOvertakes,
    /// The changes during a catch-up scan are dropped.
    ScanMissesLiveChanges,
    /// A moved or locked MVCC version is published as a change.
    MovedVersionIsChange,
    /// A failed compare-and-swap is published as a change.
    FailedSwapIsChange,
    /// A merge does not publish its source's last changes.
    MergeDropsChanges,
    /// A catch-up scan ignores what GC has deleted.
    HistoryLossUnchecked,
    /// A Raft snapshot leaves the history out.
    HistoryNotSent,
    /// A watch continues across a Raft snapshot.
    SnapshotKeepsSpans,
    /// A new leader stops recording unless it knows of a watch.
    NewLeaderStopsRecording,
    /// The commands of an entry share one stamp.
    StampPerEntry,
    /// The resolved timestamp ignores locks.
    LocksIgnoredByResolved,
    /// A full queue drops changes without ending their span.
    OverflowDropsSilently,
    /// A resumed watch starts one timestamp late.
    ResumeSkipsFirstTimestamp,
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Injects a bug into every store on this thread. `None` removes it.
    pub fn set(bug: Option<Planted>) {
        ACTIVE.set(bug);
    }

    pub(crate) fn is(bug: Planted) -> bool {
        ACTIVE.get() == Some(bug)
    }
}

#[cfg(feature = "planted-bugs")]
pub(crate) use switch::is;
#[cfg(feature = "planted-bugs")]
pub use switch::set;

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is(_bug: Planted) -> bool {
    false
}
