//! Percolator transactions with snapshot isolation: the write path on top of [`crate::mvcc`].
//!
//! The client coordinates two-phase commit (2PC). For a transaction that puts `k` and `m`:
//!
//! ```text
//! get start_ts 10
//! prewrite k, m    lock both keys, with k as the primary; nothing is visible yet
//! commit k at 12   replace the lock by a version; this is the commit point
//! commit m at 12   the same; if the client dies first, a lock resolver checks k and commits m
//! ```
//!
//! A transaction within one region can use one-phase commit (1PC), where the prewrite commits above
//! the region's `max_ts`. With async commit, the commit point is the last prewrite
//! ([`commands::prewrite`]). A pessimistic transaction locks its keys before the prewrite, and may
//! wait for other transactions ([`commands::pessimistic`], [`deadlock`]). [`gc`] removes old
//! versions. All transaction state is replicated; none exists only in memory.
//!
//! The [`scheduler`] latches a command's keys. The leader then evaluates it, in a [group](scheduler::group) with the commands that
//! wait for the same keys, and proposes the resulting rows, which apply writes verbatim. The evaluation is still
//! valid at that point because:
//!
//! - The leader has applied an entry of its own term, so it sees all writes of earlier terms.
//! - Other writers in this term hold the latches until their outcome is known.
//! - The rows are proposed only in the same term, and applied only under the same epoch version.
//!
//! See Peng and Dabek, "Large-scale incremental processing using distributed transactions and
//! notifications", 2010.

mod blocked;
pub(crate) mod blocked_read;
pub mod commands;
pub mod deadlock;
pub mod gc;
mod growth;
mod safe_point;
pub mod scheduler;
pub mod timestamp_check;

#[cfg(test)]
mod tests;
