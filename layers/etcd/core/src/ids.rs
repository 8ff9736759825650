//! The numbers that order a log and name its parts.

use std::fmt;

/// etcd's logical clock. It starts at 1, and rises by one with each request that changes keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision(pub(crate) i64);

impl Revision {
    /// The revision of an empty log.
    pub(crate) const FIRST: Self = Self(1);
    /// The compaction revision of a log that was never compacted. As in etcd, a first compaction to 0 succeeds.
    pub(crate) const NEVER: Self = Self(-1);

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// A row's place in the log. Positions are consecutive until the cleaner leaves gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Position(pub(crate) u64);

impl Position {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// One front's unbroken time as the leader. It is a timestamp from PD, so no two logs share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(pub(crate) u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseId(pub(crate) i64);

impl LeaseId {
    pub(crate) const NONE: Self = Self(0);
}
