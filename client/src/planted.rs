//! Bugs that the simulation must be able to find, injected per thread. Without the feature `planted-bugs` none can be injected.

/// A bug to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted-bugs"), allow(unreachable_pub))]
pub enum Planted {
    /// The status of the primary that a pessimistic lock names is taken for that of its transaction.
    PessimisticLockDecides,
    /// An async-commit transaction is decided by its secondary locks before the primary's TTL is over.
    AsyncCommitDecidedEarly,
    /// The status of one transaction is applied to all locks with its start timestamp.
    StatusSharedByTimestamp,
    /// A lock whose primary can never decide it is not rolled back.
    OrphanLockKept,
    /// A cursor that is too old for some keys resets only their span.
    ResetOfOneSpan,
    /// A snapshot whose session is lost starts again at its first key.
    SnapshotStartsOver,
    /// A prewrite accepts a pessimistic lock that was lost and taken again.
    RelockAccepted,
    /// A serializable transaction that a reader has pushed commits without validating again.
    PushedWithoutValidation,
    /// A serializable transaction does not validate the keys and ranges in which it found nothing.
    ValidatesFoundKeysOnly,
    /// A validation ignores the locks of the transactions that the snapshot's reads have pushed.
    ValidationKeepsPushed,
    /// A locked key is read from the snapshot, and that causes no conflict.
    LockedKeyReadsSnapshot,
    /// A transaction counts as aborted if it has not committed yet, and is not rolled back.
    OutcomeOnlyRead,
    /// A key that was read and then locked causes no conflict, although it had changed in between.
    LateLockValidates,
    /// A key whose prewrite got no response is not rolled back.
    LostPrewriteNotRolledBack,
    /// An escalated attempt reads at its start timestamp, which is older than its locks.
    LockedReadsMixSnapshots,
    /// A transaction that has read is sent as a blind write.
    ReaderMarkedBlind,
    /// A blind write reports a conflict although an attempt without a response may still commit.
    BlindConflictTrusted,
    /// A blind write may overwrite any later commit.
    BlindWaiverUnbounded,
    /// `run` never locks the keys of a transaction that has lost a conflict.
    NeverEscalates,
    /// A lease's fence is checked at the snapshot, but not at the commit.
    FenceNotValidated,
    /// A lease is taken over without waiting for its holder's time.
    LeaseTakenEarly,
    /// A scan that skips locked keys returns a key without locking it.
    SkippingScanLocksNothing,
    /// A counter that the client has locked is computed as if it had no value.
    CounterIgnoresValue,
    /// A transaction overwrites a key that it has read, although that has expired since.
    ExpiryNotValidated,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into every client that this thread runs from now on; `None` removes it.
#[cfg(feature = "planted-bugs")]
pub fn set(bug: Option<Planted>) {
    ACTIVE.set(bug);
}

#[cfg(feature = "planted-bugs")]
pub(crate) fn is(bug: Planted) -> bool {
    ACTIVE.get() == Some(bug)
}

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is(_bug: Planted) -> bool {
    false
}
