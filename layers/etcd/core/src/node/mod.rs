//! The tasks of a front, and what they share with its requests.
//!
//! A front alternates between two roles. As a [`follower`] it applies committed batches, forwards commands, and takes over
//! when the log stands still. As the [`leader`] it evaluates commands and appends them. Clocks decide only who tries to
//! lead. The log's fence decides who does.

mod barrier;
mod command;
mod follower;
mod forwarding;
mod leader;
mod load;
mod queue;
mod recent;
mod replication;
mod requester;
mod roles;
mod shared;
mod token_uses;

pub(crate) use command::{execute, execute_forwarded, not_leader};
pub use forwarding::Peers;
pub(crate) use replication::rows_after;
pub use requester::Requester;
pub(crate) use roles::{open, resign, run};
pub(crate) use shared::{Node, member_id};
