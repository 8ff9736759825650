//! The sans-IO core of the placement driver (PD): cluster metadata, timestamps, ids and scheduling.
//!
//! The server drives a [`Member`] with real clocks, disks and sockets, and the simulation drives it
//! with simulated ones. Each module below depends only on those listed after it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`member`] | routes inputs, ticks and apply results |
//! | [`rebuild`] | the state of a PD that a disaster recovery rebuilds |
//! | [`service`] | the leader's services: TSO, ids, GC, heartbeats, splits, admin commands, queries |
//! | [`schedule`] | pure scheduling decisions, and the operators that execute them |
//! | [`replica`] | PD's own Raft replica: log, lease reads, snapshots, membership |
//! | [`cluster`] | the replicated state machine, the region map and heartbeat reports |
//!
//! # Driving a member
//!
//! ```text
//! for each input:
//!     member.handle(input, now)
//! if member.has_scheduling_work():
//!     member.handle(Input::ContinueScheduling, now)
//! while member.pending():
//!     if let Some(round) = member.round(now)?:     // read the clock after the inputs
//!         send round.send_now
//!         write round.batch to the Raft engine, synced if round.must_sync
//!         send member.persisted(round, now)?
//! if member.flush(now):
//!     sync the state engine on any thread, then deliver Input::Durable
//! ```
//!
//! A *round* is one Raft Ready iteration. It also releases responses that wait for a lease check,
//! so the driver must call it with a fresh clock reading whenever [`Member::pending`] is true, even
//! if it returns nothing. Open the Raft engine with `yadkv_consensus::FAMILIES` and the state
//! engine with [`FAMILIES`].
//!
//! # Joining as a store
//!
//! 1. `GetMembers` returns the cluster id, which later requests must carry; 0 is rejected.
//! 2. `AllocID` returns a store id, and `PutStore` registers it.
//! 3. The store sends `StoreHeartbeat` periodically and waits for `IsBootstrapped`.
//! 4. It lists all regions with `ScanRegions` and creates its initial peers (see
//!    [`crate::cluster::bootstrap`]).
//! 5. Every region leader sends `RegionHeartbeat`.

pub mod clock;
pub mod cluster;
pub mod config;
mod error;
pub mod key_text;
pub mod member;
pub mod rebuild;
pub mod replica;
pub mod schedule;
pub mod service;

pub use cluster::record::FAMILIES;
pub use config::{
    BootstrapConfig, CHUNK_BYTES_MAX, Config, ConfigError, GcConfig, LogConfig, MemberAddress,
    OnlineConfig, ScheduleConfig, Timing,
};
pub use error::{Fatal, KEYSPACE_NOT_SPLIT, OpenError, RequestError};
pub use member::{Input, Leadership, Member};
pub use replica::group::GROUP;
pub use replica::incarnation::MemberStatus;
pub use replica::ready::Round;
pub use replica::snapshot::SnapshotStats;
pub use service::call::{
    AdminCommand, AdminReply, DryRunReply, ExplainReply, OverviewReply, RegionsReply, Reply,
    StoreCommand,
};
pub use service::query::overview::Overview;
pub use yadkv_planted as planted;
