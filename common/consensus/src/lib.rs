//! A sans-IO Raft replica built on raft-rs: ticks, messages and proposals in, a typed [`Ready`]
//! out.
//!
//! Every region peer and PD member owns a [`Node`], and all nodes of a process share one
//! [`LogStore`]. The caller provides the state machine, snapshot contents and transport. This crate
//! knows nothing of region ranges or epochs.
//!
//! # The Ready loop
//!
//! ```text
//! for each input:
//!     node.tick | step | propose | read_index | transfer_leader | applied
//! for each affected node:
//!     ready = node.ready(&mut batch, now)              one batch for all nodes
//!     publish node.term() and node.lease() to readers  before sending anything
//!     send ready.send_now and apply ready.committed
//! write the batch, synced if any ready.must_sync
//! for each ready:
//!     send node.persisted(ready, now)                  new commits are in the next Ready
//! ```
//!
//! One iteration is called a *round*. To pipeline rounds, write without a sync and call
//! [`Node::written`]. Call [`Node::synced`] when a sync that started after that write has finished.
//!
//! | modules | responsibility |
//! |---|---|
//! | [`node`], [`ready`] | the replica and its output |
//! | [`election`], [`lease`], [`read_index`] | vote suppression, lease reads and ReadIndex |
//! | [`membership`], [`uninitialized`] | conf changes, and peers that do not exist locally yet |
//! | [`validate`], [`message`], [`chunk`] | validation, messages and snapshot chunks |
//! | [`log_store`], [`storage`], [`layout`], [`entry_cache`], [`terms`] | the log |

// The docs link to private items; build them with `--document-private-items`.
#![allow(rustdoc::private_intra_doc_links)]

pub mod chunk;
mod conf_changes;
pub mod config;
pub mod election;
pub mod entry_cache;
pub mod error;
pub mod layout;
pub mod lease;
pub mod log_store;
pub mod membership;
pub mod message;
pub mod node;
pub mod read_index;
pub mod ready;
pub mod storage;
pub mod terms;
pub mod uninitialized;
pub mod validate;

pub use chunk::{ChunkDecoder, ChunkEncoder, ChunkError};
pub use config::{Config, ConfigError};
pub use election::Start;
pub use error::{OpenError, ProposeError, ReadError, StepError, TransferError};
pub use layout::{FAMILIES, Origin};
pub use log_store::{FIRST_INDEX, FIRST_TERM, LogPosition, LogStore};
pub use membership::{ConfChange, MemberChange, Members};
pub use message::{
    grants_vote, is_append_ack, is_from_leader, is_heartbeat, is_pre_vote, is_read_index,
    is_vote_request,
};
pub use node::{CONF_CHANGE_ENTRY, Follower, Node, Proposal, Replication};
pub use read_index::{ReadReady, ReadToken};
pub use ready::{Ready, ReadyNumber, Role, RoleChange};
pub use uninitialized::uninitialized_response;

/// A node moves between threads with the worker that owns it.
const fn assert_send<T: Send>() {}
const _: () = assert_send::<Node>();
const _: () = assert_send::<Ready>();
pub use yadkv_planted as planted;
