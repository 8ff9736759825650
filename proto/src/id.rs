//! Newtypes for ids, Raft terms and log indexes, which are plain `u64` on the wire and on disk.
//!
//! PD never reuses an id.

use std::fmt;

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident, $show:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// The protocol's value for "none".
            pub const NONE: Self = Self(0);
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, concat!($show, "{}"), self.0)
            }
        }
    };
}

newtype!(
    /// A cluster, chosen once by the first placement driver leader; never 0.
    ClusterId, "c"
);
newtype!(
    /// A region: one range of keys and the Raft group that replicates it. 0 is the placement driver's group.
    RegionId, "r"
);
newtype!(
    /// One replica of a region; the node id within its Raft group.
    PeerId, "p"
);
newtype!(
    /// A storage node (or, in the placement driver's group, a member).
    StoreId, "s"
);
newtype!(
    /// A Raft term.
    Term, "t"
);
newtype!(
    /// A Raft log index. The first entry has index 1.
    Index, "i"
);

impl Index {
    /// Returns the following index.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
