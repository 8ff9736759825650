//! The deterministic part of the placement driver: identity, timestamps, ids, stores, the map of regions.
//!
//! *Place*: the placement driver's server drives a [`Member`] with real clocks, disks and sockets, the
//! simulation with made-up ones. A member uses `consensus` for its log and an `engine` for its state.
//!
//! *Types to know*: [`Member`], [`Input`], [`Round`], [`Config`].
//!
//! *The loop* that every driver runs:
//!
//! ```text
//! for each input:             member.handle(input, now)
//! if member.goes_on():        member.handle(Input::GoOn, now), without waiting for another input
//! while member.pending():     round = member.round(now)?          a clock read after the inputs
//!     if a round came:        send round.send_now
//!                             raft engine .write(round.batch, Synced if round.must_sync)
//!                             send member.persisted(round, now)?
//! if member.flush(now):       make the state's engine durable, on any thread → Input::Durable
//! ```
//!
//! `round` releases answers that need a lease covering its `now`, so it must be called, with a fresh clock,
//! whenever [`Member::pending`] says so, even if no round comes out. The raft engine is opened with
//! `yadkv_consensus::FAMILIES`, the state's with [`FAMILIES`].
//!
//! *What is where*: [`member`] the replica · [`roster`] all of them · [`cluster`] the replicated state · [`region_map`] and [`pending`]
//! the map and what does not tile yet · [`tso`], [`ids`] numbers given out once · [`clock`] the time behind timestamps · [`reports`] heartbeats, [`load`] what they say of work ·
//! [`schedule`] balance · [`bootstrap`] the first regions · [`answer`] responses · [`border`] what callers
//! are shown · [`record`] bytes on disk.
//!
//! *How a store joins*: GetMembers gives the cluster id → AllocID gives a store id (0 in the cluster id of
//! a request is refused) → PutStore → StoreHeartbeat every 3 s → IsBootstrapped turns true → ScanRegions with
//! both bounds empty shows the regions: the store creates its own peers in those of epoch (1, 1) that it
//! never had, and campaigns at once where the shown leader is its own peer → RegionHeartbeat from every
//! leader.
//!
//! *Next stop*: [`member`].

pub mod answer;
pub mod bootstrap;
pub mod border;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod gc;
pub mod ids;
pub mod load;
pub mod member;
pub mod pending;
pub mod planted;
pub mod record;
pub mod region_map;
pub mod reports;
pub mod roster;
pub mod schedule;
pub mod slow;
pub mod tso;
pub mod waits;

pub use answer::overview::Overview;
pub use config::{
    BootstrapConfig, CHUNK_BYTES_MAX, Changeable, Config, ConfigError, GcConfig, LogConfig,
    MemberAddress, ScheduleConfig,
};
pub use member::{
    Fatal, Input, Leadership, Member, OpenError, Order, OrderReply, OverviewReply, Refusal,
    RegionsReply, Reply, Round, Standing, StoreOrder, Transfers, WhyReply,
};
pub use record::FAMILIES;
