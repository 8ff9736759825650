//! PD's own Raft replica.

pub mod membership;
