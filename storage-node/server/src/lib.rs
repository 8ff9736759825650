//! The storage node: threads, sockets, disks and clocks around the deterministic core.
//! `yadkv store` calls [`node::run`].
//!
//! | module | purpose |
//! |---|---|
//! | [`node`] | startup and shutdown; wires everything else together |
//! | [`grpc`], [`service`] | client requests: admission, dispatch and the read pool |
//! | [`router`] | the inboxes through which every event reaches a Raft worker |
//! | [`threads`] | Raft workers, log sync, apply and background work |
//! | [`transport`] | Raft messages and snapshots between stores |
//! | [`pd`] | the transport and the statistics for the store's PD tasks |
//! | [`lock_resolver`] | recovery of abandoned transactions |
//! | [`feed`] | the threads of the change feed |
//! | [`watch`] | the public gRPC service for watches |
//! | [`backup`] | the tasks and coordinators of backups and restores |
//! | [`recovery`] | disaster recovery: the frozen store, log salvage and offline dumps |
//! | [`status`], [`standby`], [`metrics`] | HTTP endpoints and Prometheus metrics |
//!
//! Every channel is bounded. A full one rejects requests with `ServerIsBusy` and drops Raft
//! messages, which Raft resends. An engine error stops the node, and every task and thread ends on
//! shutdown.

pub mod access;
pub mod addresses;
pub mod backup;
pub mod clock;
mod comparison_pace;
pub mod config;
pub mod corruption;
pub mod data_dir;
pub mod disk;
pub mod feed;
pub mod grpc;
pub mod labels;
pub mod lifecycle;
pub mod lock_resolver;
pub mod machine;
pub mod metadata_file;
pub mod metrics;
pub mod node;
pub mod online_config;
pub mod pauses;
pub mod pd;
pub mod recovery;
pub mod router;
pub mod samples;
pub mod service;
pub mod standby;
pub mod status;
pub mod threads;
pub mod timing;
pub mod transport;
pub mod watch;
