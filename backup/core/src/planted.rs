//! Bugs that the simulation must be able to find, injected per thread. Without the feature
//! `planted-bugs` none can be injected.

/// A bug to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A backup goes on although the upload of a data file has failed.
    UploadUnconfirmed,
    /// A manifest overwrites another one with the same sequence number.
    ManifestOverwritten,
    /// Pruning deletes a backup that a restore has pinned.
    PinsIgnored,
    /// A restore gives every key the TTL that it had left in the backup.
    TtlExtended,
    /// A restore takes the timestamp of its versions before it raises the fence.
    TimestampBeforeFence,
    /// A backup writes to the repository of another cluster.
    ClusterUnchecked,
    /// A backup does not hold back GC.
    BarrierOmitted,
    /// Coverage takes two intervals for one, although there is a hole between them.
    HoleIgnored,
    /// An interval ends when PD's time has passed it, without waiting for a checkpoint.
    IntervalUnresolved,
    /// A task claims its whole interval although the history is gone.
    TooOldIgnored,
    /// A raw base gets the timestamp of its task instead of that of its snapshot.
    BaseBackdated,
    /// A restore skips the range deletions.
    RangeDeleteSkipped,
    /// A merge keeps only the newest change of each key.
    MergeDropsVersions,
    /// Pruning removes a backup that a retained one continues.
    ParentPruned,
    /// Pruning deletes the files that a merge has replaced although their backup is pinned.
    GarbageIgnoresPins,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into every job that this thread runs from now on; `None` removes it.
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
