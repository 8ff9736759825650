//! Bugs that tests must be able to find, switched on per thread.
//!
//! *Place*: consulted where the protecting rule is; only with the cargo feature `planted-bugs` can anything
//! be switched on, and no shipped binary has it.
//!
//! *Next stop*: [`crate::peer`].

/// A bug to plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A region rests although values in it expire: its clock stands still.
    RestsWhileValuesExpire,
    /// A leader that rests keeps its lease as long as the other stores are alive.
    BeatsRenewLeases,
    /// Any store that falls silent wakes all regions that rest.
    SilenceWakesAll,
    /// A region rests only if all its replicas are on stores that are alive.
    RestsWithAllOnly,
    /// A leader rests on although it is cut off from the others.
    RestsCutOff,
    /// A store that starts anew while its regions rest is taken for the one that led them.
    RestartUnnoticed,
    /// A leader renews its lease while a split is committed that it has not applied.
    LeaseRenewedDuringSplit,
    /// The epoch of a command is checked when it is proposed, and not again when it is applied; writes do not wait
    /// for a split either.
    EpochUncheckedAtApply,
    /// The data engine is not synced before the replicas that a split made start.
    SplitNotSynced,
    /// Entries leave the log before the data engine holds durably what they did.
    LogTruncatedBeforeFlush,
    /// An interrupted installation goes on without the reset of the log.
    LogKeptOnResume,
    /// A snapshot's position is that of a moment after its data.
    SnapshotAheadOfData,
    /// A snapshot is laid over what the replica held.
    OldDataKept,
    /// The reset of the log for a snapshot may be lost at a power loss, when the data is there already.
    ResetNotSynced,
    /// Members change under the old epoch.
    MembersUnderOldEpoch,
    /// A leader serves under its lease while its PrepareMerge is committed.
    LeaseKeptByMerge,
    /// The data engine is not synced before the log of a region that was taken in goes.
    MergeNotSynced,
    /// A region that waits for a merge goes on although its target may still take it in.
    RollbackWithoutProof,
    /// What comes behind a check's entry is in the data that is compared.
    CheckNotPaused,
    /// A damaged file is taken away while a replica that lives has keys in it.
    DamagedFileDiscardedEarly,
    /// A read that meets damage answers that there is nothing.
    DamageReadAsMissing,
    /// A size that nobody knows is told as if it were known.
    UnknownSizeTold,
    /// Latches are free when a command is judged, not when its outcome is known.
    LatchFreedEarly,
    /// A prewrite does not look how its transaction has ended before.
    RepeatedPrewriteLocks,
    /// A rollback leaves no trace.
    MarkForgotten,
    /// A transaction is committed below what readers have pushed it to.
    CommitBelowMinimum,
    /// A read tells after it has looked at the engine how far it looks.
    MarkRaisedLate,
    /// Readers do not look at what is being committed.
    ComingUnseen,
    /// What is being committed is taken for applied once it is proposed.
    ComingDroppedEarly,
    /// A new leader takes for unread what others have shown.
    MarkNotSynced,
    /// A transaction that may be committed by its locks is rolled back because its time is over.
    AsyncPrimaryRolledBack,
    /// What was judged in one term is proposed in another.
    VerdictKeptOverTerms,
    /// A leader does not look whether it leads still when it refuses a transaction.
    VerdictUnconfirmed,
    /// Of all locks of a transaction in a region the first ones are ended, and the client is told that all are.
    ResolvedOnePage,
    /// A transaction that may be committed by its locks is rolled back by a client that does not know of such.
    CleanupOfAsyncPrimary,
    /// `ResolveLock` applies whatever status a client claims for a lock.
    ResolverTrusted,
    /// `CheckTxnStatus` does not raise `max_ts`.
    StatusKeepsMaxTs,
    /// Lock waits expire only while their region is awake.
    WaitOutlivesHibernation,
    /// A read looks at the state of a key before it looks for a lock.
    StateBeforeLock,
    /// Whoever learns that a key is not locked does not see to it that it never will be.
    SecondaryUnmarked,
    /// A lock is granted to a transaction that has ended at its key.
    StaleLockDecides,
    /// After a merge commits take their time by what was read of one part.
    MarkKeptOverMerge,
    /// Whoever waits for a lock is not told that it is gone.
    WaiterNotWoken,
    /// A transaction begins that is older than what is kept.
    OldStartAccepted,
    /// A read does not look whether what it looks for may be gone.
    ReadBelowSafePoint,
    /// A sweep does not keep others from the keys that it deals with.
    SweepWithoutLatch,
    /// What was written while the disk worked is taken for durable when it is done.
    SyncCountsForLater,
    /// The end of one sync is taken for that of all that are under way.
    SyncCountsForYounger,
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Plants a bug into every store that this thread runs from now on; `None` removes it.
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
