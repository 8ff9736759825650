//! Region state that service threads, Raft workers and apply share.
//!
//! A region is a key range that one Raft group replicates. [`layout`] and [`records`] define its
//! form on disk. In memory, the [`registry`] holds a [`view`] of each local replica, which carries:
//!
//! - the descriptor, the [`raft_status`], the read [`delegate`] and the [`load`] counters;
//! - the [`applied`] region clock, safe point and [`fence`], and the flags of its [`lifecycle`];
//! - the [closed timestamp](crate::closed_ts), for stale reads and watches;
//! - the [`export_snapshots`] of running backups;
//! - the transaction state of its key range: the [`latch`] table, the [`lock_wait`] queue, the
//!   [`concurrency_manager`] and the [`resolver_queue`].
//!
//! The [`store_state`] has the registry, the store's [`clearance`] to serve, its [`log_sequence`], its
//! [`catch_up`] after a start, the [`store_liveness`] of the others, its [`contended_keys`], its [`wall_clock`], and the
//! [`receipts`] of raw writes.

pub mod applied;
pub mod catch_up;
pub mod changes;
pub mod clearance;
pub mod concurrency_manager;
pub mod contended;
pub mod contended_keys;
pub mod delegate;
pub mod differences;
pub mod expirations;
pub mod export_snapshots;
pub mod fence;
pub mod frequent_keys;
pub mod history;
pub mod latch;
pub mod layout;
pub mod lifecycle;
pub mod load;
pub mod lock_wait;
pub mod log_sequence;
pub mod raft_status;
pub mod receipts;
pub mod records;
pub mod registry;
pub mod resolver_queue;
pub mod store_liveness;
pub mod store_state;
pub mod view;
pub mod wall_clock;
