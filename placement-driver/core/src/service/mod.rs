//! The services of the PD leader.
//!
//! A service is a struct that owns its volatile state, or plain functions if it has none. That
//! state is created when a leader starts to serve, and is dropped with its term. Services reach the
//! Raft replica only through a [`context::Context`], and receive any other service that they need
//! as an argument.
//!
//! To change the replicated state, a service proposes a command with a [`completion::Completion`],
//! which [`crate::member`] routes back to it after apply. A request that cannot proceed yet is
//! *parked* ([`parked`]) and dispatched again later.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod bootstrap;
pub(crate) mod call;
pub(crate) mod completion;
pub(crate) mod context;
pub mod deadlock;
pub(crate) mod fronts;
pub(crate) mod gc;
pub(crate) mod ids;
pub(crate) mod jobs;
pub(crate) mod keyspaces;
pub(crate) mod level;
pub(crate) mod parked;
pub mod query;
pub(crate) mod quotas;
pub(crate) mod regions;
pub(crate) mod rules;
pub(crate) mod scheduler;
pub(crate) mod sequences;
pub(crate) mod settings;
pub(crate) mod split;
pub(crate) mod stores;
pub mod tso;
pub(crate) mod v1_owner;
