//! The configuration of one Raft replica. The constants are its defaults.
//!
//! Every limit of the Raft layer is explicit here, because raft-rs defaults to one entry per
//! message and no other limits. [`crate::Node::open`] validates the settings.

use std::time::Duration;
use yadkv_proto::id::{Index, PeerId, RegionId};

pub const TICK: Duration = Duration::from_millis(100);
pub const HEARTBEAT_TICKS: u32 = 3;
pub const ELECTION_TICKS_MIN: u32 = 8;
pub const ELECTION_TICKS_MAX: u32 = 16;
pub const LEASE: Duration = Duration::from_millis(550);
pub const INFLIGHT_MESSAGES_MAX: usize = 64;
pub const MESSAGE_BYTES_MAX: u64 = 1 << 20;
pub const UNCOMMITTED_BYTES_MAX: u64 = 32 << 20;
pub const COMMITTED_BYTES_PER_READY_MAX: u64 = 16 << 20;
pub const ENTRY_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug)]
pub struct Config {
    /// The region id, or 0 for PD's own group.
    pub group: RegionId,
    /// This replica's id, never 0.
    pub peer: PeerId,
    /// Unique per process start, so that a ReadIndex acknowledgement from before a restart never
    /// counts.
    pub boot_id: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// The interval of [`crate::Node::tick`]. A shorter one costs CPU per idle region; a longer one
    /// makes election timeouts coarse.
    pub tick: Duration,
    /// The heartbeat interval. A shorter one adds idle traffic; with a longer one, a lost heartbeat
    /// causes an election.
    pub heartbeat_ticks: u32,
    /// The minimum election timeout. It is also the real time for which a replica withholds its
    /// vote after leader contact. A shorter one causes elections under load; a longer one prolongs
    /// outages.
    pub election_ticks_min: u32,
    /// The exclusive maximum election timeout. If it is close to the minimum, votes split.
    pub election_ticks_max: u32,
    /// The duration of the leader lease. Its margin below the minimum election timeout is the clock
    /// drift tolerated within one lease.
    pub lease: Duration,
    /// The limit on in-flight appends per peer. A leader uses 8 bytes per slot and peer.
    pub inflight_messages_max: usize,
    /// The limit on entry bytes per append. A smaller one slows catch-up; a larger one delays
    /// heartbeats.
    pub message_bytes_max: u64,
    /// The limit on uncommitted bytes, which bounds memory per region. Beyond it, proposals fail
    /// with `Busy`.
    pub uncommitted_bytes_max: u64,
    /// The limit on committed bytes per [`crate::Ready`], which keeps one region from starving
    /// others in apply.
    pub committed_bytes_per_ready_max: u64,
    /// The size limit of a proposal, beyond which it fails with `TooLarge`.
    pub entry_bytes_max: u64,
    /// The bytes that a follower batches before it applies them; 0 disables batching. Small batches
    /// cost more per entry; large ones delay other groups.
    pub follower_batch_bytes_max: u64,
    /// True if the caller serves [`crate::Ready::snapshots`]. Otherwise it must not truncate
    /// entries that any peer lacks.
    pub sends_snapshots: bool,
}

/// An inconsistent configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub &'static str);

impl Config {
    /// Creates a configuration with default settings.
    pub fn new(group: RegionId, peer: PeerId, boot_id: u64, seed: u64) -> Self {
        Self {
            group,
            peer,
            boot_id,
            seed,
            tick: TICK,
            heartbeat_ticks: HEARTBEAT_TICKS,
            election_ticks_min: ELECTION_TICKS_MIN,
            election_ticks_max: ELECTION_TICKS_MAX,
            lease: LEASE,
            inflight_messages_max: INFLIGHT_MESSAGES_MAX,
            message_bytes_max: MESSAGE_BYTES_MAX,
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            committed_bytes_per_ready_max: COMMITTED_BYTES_PER_READY_MAX,
            entry_bytes_max: ENTRY_BYTES_MAX,
            follower_batch_bytes_max: 0,
            sends_snapshots: false,
        }
    }

    /// Checks the relations between settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let rules = [
            (self.peer == PeerId::NONE, "the peer id must not be 0"),
            (self.tick.is_zero(), "the tick must not be zero"),
            (
                self.heartbeat_ticks == 0,
                "the heartbeat must be at least one tick",
            ),
            (
                self.election_ticks_min < 2 * self.heartbeat_ticks,
                "the shortest election timeout must be at least two heartbeats",
            ),
            (
                self.election_ticks_max <= self.election_ticks_min,
                "the longest election timeout must be above the shortest",
            ),
            (
                self.lease.saturating_mul(5) > self.election_timeout_min().saturating_mul(4),
                "the lease must be at most four fifths of the shortest election timeout",
            ),
            (
                self.inflight_messages_max == 0,
                "at least one message must be allowed in flight",
            ),
            (
                self.message_bytes_max == 0,
                "a message must hold at least one byte",
            ),
            (
                self.uncommitted_bytes_max < self.message_bytes_max,
                "the uncommitted bytes must be at least those of one message",
            ),
            (
                self.uncommitted_bytes_max < self.entry_bytes_max,
                "the uncommitted bytes must be at least those of one entry",
            ),
        ];
        match rules.into_iter().find(|(broken, _)| *broken) {
            Some((_, reason)) => Err(ConfigError(reason)),
            None => Ok(()),
        }
    }

    pub fn election_timeout_min(&self) -> Duration {
        self.tick.saturating_mul(self.election_ticks_min)
    }

    /// Converts the configuration for raft-rs.
    pub(crate) fn raft(&self, applied: Index) -> raft::Config {
        raft::Config {
            id: self.peer.0,
            election_tick: self.election_ticks_min as usize,
            heartbeat_tick: self.heartbeat_ticks as usize,
            applied: applied.0,
            max_size_per_msg: self.message_bytes_max,
            max_inflight_msgs: self.inflight_messages_max,
            check_quorum: true,
            pre_vote: true,
            min_election_tick: self.election_ticks_min as usize,
            max_election_tick: self.election_ticks_max as usize,
            read_only_option: raft::ReadOnlyOption::Safe,
            skip_bcast_commit: true,
            batch_append: true,
            priority: 0,
            max_uncommitted_size: self.uncommitted_bytes_max,
            max_committed_size_per_ready: self.committed_bytes_per_ready_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        let config = Config::new(RegionId(1), PeerId(1), 1, 1);
        assert_eq!(config.validate(), Ok(()));
        assert!(config.raft(Index(5)).validate().is_ok());
    }

    #[test]
    fn a_lease_as_long_as_an_election_is_refused() {
        let mut config = Config::new(RegionId(1), PeerId(1), 1, 1);
        config.lease = config.election_timeout_min();
        assert!(config.validate().is_err());
    }
}
