//! The reasons for which apply rejects a command.

use super::jobs::JobError;
use super::region_map::RegionMapError;
use yadkv_access::policy::PolicyError;
use yadkv_proto::id::StoreId;
use yadkv_proto::ts::Ts;

/// Every scheduler pass matches every rule against every store.
pub(super) const RULES_MAX: usize = 256;
/// The limit on cluster-wide settings, which exceeds the number that exist.
pub(super) const SETTINGS_MAX: usize = 256;

/// The reason why a command was rejected without effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Another store in state Up has this address.
    #[error(
        "address {address} belongs to store {}: if its data is lost, remove it (`yadkv ctl \
         store remove {}`) and restart this store; otherwise use a different address",
        owner.0,
        owner.0
    )]
    AddressTaken { address: String, owner: StoreId },
    /// The store was permanently removed.
    #[error("store {id} is a tombstone and can never rejoin. If a recovery has declared it lost, save its data with `yadkv store dump`", id = .0.0)]
    Tombstone(StoreId),
    #[error("store id {0} was not allocated by this cluster: request one with AllocID")]
    UnknownId(StoreId),
    #[error(transparent)]
    RegionMap(#[from] RegionMapError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// Transactional clients decode every boundary and would fail on this one.
    #[error(
        "transactions cannot use the V1 key space: a region starts at the raw key {0}. Use API \
         V2, or a cluster without raw region boundaries"
    )]
    RawBoundary(String),
    /// GC may already have removed the versions that a barrier should protect.
    #[error("timestamp {ts} is below the GC safe point {safe_point}: use a later timestamp")]
    BelowSafePoint { ts: Ts, safe_point: Ts },
    /// Barriers are limited because they are rewritten with every entry.
    #[error("there are {0} GC barriers: delete some first")]
    TooManyBarriers(usize),
    #[error("{0:?} has {1} GC barriers, which is the limit for one principal: delete some first")]
    TooManyOwnBarriers(String, usize),
    #[error("{0:?} no longer has the barrier role")]
    NoBarrierRole(String),
    /// Settings are limited because they are rewritten with every entry.
    #[error("the limit of {SETTINGS_MAX} cluster-wide settings has been reached")]
    TooManySettings,
    #[error("rule {0:?} overlaps this range: remove it, or change its range first")]
    RulesOverlap(String),
    #[error("there are {RULES_MAX} rules: remove one first")]
    TooManyRules,
    #[error("there is no rule {0:?}")]
    NoRule(String),
    #[error("keyspace {0:?} already exists")]
    KeyspaceExists(String),
    /// The id is part of every key, which limits its range.
    #[error("no keyspace id is available: the highest is {}", u16::MAX)]
    TooManyKeyspaces,
    #[error("keyspace {name:?} is {from}: it cannot become {to}")]
    KeyspaceState {
        name: String,
        from: &'static str,
        to: &'static str,
    },
    #[error("keyspace {0:?} is enabled: disable it first, and check that nothing still needs it")]
    KeyspaceEnabled(String),
    #[error("there is no keyspace {0}")]
    NoKeyspace(u32),
    #[error("store {0} does not exist, or has been removed: list the stores")]
    NoStore(u64),
    /// An earlier command has made this one obsolete.
    #[error("another request has already made this change")]
    AlreadyDone,
}

pub type ApplyResult = Result<(), CommandError>;
