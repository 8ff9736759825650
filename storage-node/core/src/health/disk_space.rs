//! Free disk space levels, which the server measures and passes to the workers and the dispatcher.
//!
//! Writes between two measurements also come out of the reserve. If the disk fills up anyway, a
//! write fails and the process restarts once there is space.

/// The free space level. Its restrictions end as soon as space is available again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskSpace {
    /// More than the reserve is free.
    #[default]
    Normal,
    /// The reserve is in use. The store rejects writes and snapshots and transfers leadership away,
    /// but still appends entries from other leaders.
    AlmostFull,
    /// Most of the reserve is used. Appends are dropped as if the network had lost them, unless they are small
    /// and their leader's disk is full too. Votes and hard states are small and are still written.
    Full,
}
