//! Settings and limits of the storage core.
//!
//! The server fills [`Config`] from the `region.*` and `store.*` settings, and validates it before
//! the store opens.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The response size above which a read must reserve memory. A scan page cannot be truncated
/// instead, because clients take a short page for the end of the region. A smaller value serialises
/// large reads; a larger one lets a few readers exhaust memory.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The response size above which only a few reads proceed at a time, so that a store's memory does not grow with its
/// read threads. The SDK's pages stay below it.
pub const SMALL_RESPONSE_BYTES_MAX: usize = 2 << 20;
/// See [`Config::tick`].
const TICK_RANGE: RangeInclusive<Duration> = Duration::from_millis(90)..=Duration::from_millis(150);

/// Settings of a store's core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum size of a command, and so of a Raft entry. Default 8 MiB; 64 KiB to 16 MiB. A small
    /// value rejects large batches; a large one lets one entry stall its region.
    pub entry_bytes_max: usize,
    /// Target size of an entry that batches commands. Default 1 MiB; at most `entry_bytes_max`. A
    /// small value means more entries; a large one coarsens flow control.
    pub pack_bytes: usize,
    /// Bytes of commands that a region queues before it returns `ServerIsBusy`. Default 32 MiB. A
    /// small value rejects needlessly; a large one uses more memory under overload.
    pub queued_bytes_max: usize,
    /// Bytes of committed but unapplied entries at which a leader stops proposing. Default 32 MiB.
    /// A small value throttles writes although apply keeps up; a large one adds latency when apply
    /// is slow.
    pub unapplied_bytes_max: u64,
    /// Bytes of entries that the apply queue holds in memory across all regions; the rest are read
    /// back from the log. Default 64 MiB. A small value causes disk reads on a slight backlog; a
    /// large one uses more memory.
    pub apply_queue_bytes: usize,
    /// Approximate size of an apply batch. Default 8 MiB. A small value means more writes; a large
    /// one lets a lagging region delay the others.
    pub apply_bytes: usize,
    /// The time that a request waits for a leader. Default 1 s; at most 5 s. A small value exposes
    /// elections to clients; a large one exceeds their deadlines.
    pub park: Duration,
    /// Maximum parked requests per region. Default 4,096.
    pub parked_max: usize,
    /// Maximum interval between a region's heartbeats to PD. Default 60 s.
    pub region_heartbeat: Duration,
    /// Total size of the Raft logs at which writes fail with `DiskFull`. Default 64 GiB. From half
    /// of it, the logs keep no entries for an unavailable store.
    pub log_bytes_max: u64,
    /// Target region size; a region splits at 1.5 times this. Default 256 MiB; 16 KiB to 64 GiB.
    /// Smaller regions add idle overhead; larger ones move more slowly and allow less parallelism.
    pub split_bytes: u64,
    /// Target keys per region, with the same threshold factor. Default 2.5 million; at least 16.
    pub split_keys: u64,
    /// Fully replicated entries that trigger log compaction. Default 2,048; at least 16. With
    /// fewer, catching up after a short outage reads the disk; more take disk space and slow
    /// restarts.
    pub log_entries: u64,
    /// Log size that triggers compaction regardless of the entry count. Default 32 MiB; at least 64
    /// KiB.
    pub log_bytes: u64,
    /// Log length at which compaction stops waiting for a peer that lags by more than
    /// `log_entries`; that peer then needs a snapshot. Default 1 million; at least `log_entries`. A
    /// small value makes short outages cost a snapshot; a large one lets logs grow.
    pub lag_entries: u64,
    /// The same limit in bytes. Default 256 MiB; at least `log_bytes`.
    pub lag_bytes: u64,
    /// Interval between consistency checks, each of which reads the whole region on every replica.
    /// Default 24 h; at least 10 s.
    pub check_interval: Duration,
    /// Idle time after which a region hibernates (`region.rest_after`). Default 10 s; at least 100
    /// ms. With a small value, a short pause costs the next read a round trip; a large one spends
    /// CPU on idle regions.
    pub hibernate_after: Duration,
    /// The Raft tick. Default 100 ms; 90 to 150 ms, because the 550 ms lease must be above 3 ticks
    /// and well below 8.
    pub tick: Duration,
    /// A stale raw read sees every write that was acknowledged longer ago than this. Default 5 s; 3 s
    /// to 1 h. A small value sends more of those reads to the leader.
    pub stale_max: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            entry_bytes_max: yadkv_proto::limits::DEFAULT_ENTRY_BYTES,
            pack_bytes: 1 << 20,
            queued_bytes_max: 32 << 20,
            unapplied_bytes_max: 32 << 20,
            apply_queue_bytes: 64 << 20,
            apply_bytes: 8 << 20,
            park: Duration::from_secs(1),
            parked_max: 4096,
            region_heartbeat: Duration::from_secs(60),
            log_bytes_max: 64 << 30,
            split_bytes: 256 << 20,
            split_keys: 2_500_000,
            log_entries: 2048,
            log_bytes: 32 << 20,
            lag_entries: 1_000_000,
            lag_bytes: 256 << 20,
            check_interval: Duration::from_secs(24 * 3600),
            hibernate_after: Duration::from_secs(10),
            tick: Duration::from_millis(100),
            stale_max: Duration::from_secs(5),
        }
    }
}

/// A setting that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} = {value} is not allowed: use {allowed}")]
pub struct ConfigError {
    pub field: &'static str,
    pub value: String,
    pub allowed: &'static str,
}

impl Config {
    /// Copies the settings that can change online, and returns whether any did. The others keep
    /// their startup values:
    ///
    /// - `entry_bytes_max`: a follower with a lower limit would drop the leader's entries.
    /// - `apply_queue_bytes`, `apply_bytes`: the apply queue is sized at startup.
    /// - `stale_max`: the dispatcher reads it.
    /// - `tick`: leases depend on it, on this store and on the followers.
    ///
    /// Online settings affect only queue limits and when a leader proposes, sends or reports. They
    /// do not affect apply, so they may differ between stores.
    pub fn update_online(&mut self, wanted: &Self) -> bool {
        let before = self.clone();
        *self = Self {
            entry_bytes_max: self.entry_bytes_max,
            apply_queue_bytes: self.apply_queue_bytes,
            apply_bytes: self.apply_bytes,
            unapplied_bytes_max: self.unapplied_bytes_max,
            tick: self.tick,
            stale_max: self.stale_max,
            pack_bytes: wanted.pack_bytes,
            queued_bytes_max: wanted.queued_bytes_max,
            park: wanted.park,
            parked_max: wanted.parked_max,
            region_heartbeat: wanted.region_heartbeat,
            log_bytes_max: wanted.log_bytes_max,
            split_bytes: wanted.split_bytes,
            split_keys: wanted.split_keys,
            log_entries: wanted.log_entries,
            log_bytes: wanted.log_bytes,
            lag_entries: wanted.lag_entries,
            lag_bytes: wanted.lag_bytes,
            check_interval: wanted.check_interval,
            hibernate_after: wanted.hibernate_after,
        };
        *self != before
    }

    /// Checks each range and the relations between settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check(
            (64 << 10..=16 << 20).contains(&self.entry_bytes_max),
            "region.entry_size",
            self.entry_bytes_max.to_string(),
            "64KiB to 16MiB",
        )?;
        check(
            (4 << 10..=self.entry_bytes_max).contains(&self.pack_bytes),
            "region.pack_size",
            self.pack_bytes.to_string(),
            "4KiB to region.entry_size",
        )?;
        check(
            self.queued_bytes_max >= self.entry_bytes_max,
            "region.queue_size",
            self.queued_bytes_max.to_string(),
            "at least region.entry_size",
        )?;
        check(
            self.park <= Duration::from_secs(5),
            "region.park_time",
            format!("{:?}", self.park),
            "0s to 5s",
        )?;
        check(
            self.parked_max > 0,
            "region.parked_max",
            self.parked_max.to_string(),
            "1 or more",
        )?;
        check(
            (Duration::from_secs(1)..=Duration::from_secs(600)).contains(&self.region_heartbeat),
            "region.heartbeat_interval",
            format!("{:?}", self.region_heartbeat),
            "1s to 600s",
        )?;
        check(
            self.log_bytes_max >= 64 << 20,
            "store.log_size",
            self.log_bytes_max.to_string(),
            "64MiB or more",
        )?;
        check(
            TICK_RANGE.contains(&self.tick),
            "region.tick",
            format!("{:?}", self.tick),
            "90ms to 150ms",
        )?;
        check(
            self.check_interval >= Duration::from_secs(10),
            "region.check_interval",
            format!("{:?}", self.check_interval),
            "10s or more",
        )?;
        check(
            self.hibernate_after >= Duration::from_millis(100),
            "region.rest_after",
            format!("{:?}", self.hibernate_after),
            "100ms or more",
        )?;
        check(
            (3..=3600).contains(&self.stale_max.as_secs()),
            "region.stale_max",
            format!("{:?}", self.stale_max),
            "3s to 1h",
        )?;
        self.validate_growth()
    }

    fn validate_growth(&self) -> Result<(), ConfigError> {
        check(
            (16 << 10..=64 << 30).contains(&self.split_bytes),
            "region.split_size",
            self.split_bytes.to_string(),
            "16KiB to 64GiB",
        )?;
        check(
            self.split_keys >= 16,
            "region.split_keys",
            self.split_keys.to_string(),
            "16 or more",
        )?;
        check(
            self.log_entries >= 16,
            "region.log_entries",
            self.log_entries.to_string(),
            "16 or more",
        )?;
        check(
            self.log_bytes >= 64 << 10,
            "region.log_size",
            self.log_bytes.to_string(),
            "64KiB or more",
        )?;
        check(
            self.lag_entries >= self.log_entries,
            "region.lag_entries",
            self.lag_entries.to_string(),
            "at least region.log_entries",
        )?;
        check(
            self.lag_bytes >= self.log_bytes,
            "region.lag_size",
            self.lag_bytes.to_string(),
            "at least region.log_size",
        )
    }
}

/// Returns an error for `field` unless `ok` is true. The server uses it for its settings too.
pub fn check(
    ok: bool,
    field: &'static str,
    value: String,
    allowed: &'static str,
) -> Result<(), ConfigError> {
    if ok {
        Ok(())
    } else {
        Err(ConfigError {
            field,
            value,
            allowed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_value_names_field_value_and_range() {
        assert_eq!(Config::default().validate(), Ok(()));
        let config = Config {
            entry_bytes_max: 1,
            ..Config::default()
        };
        let error = config.validate().expect_err("the entry size is too small");
        assert_eq!(
            error.to_string(),
            "region.entry_size = 1 is not allowed: use 64KiB to 16MiB"
        );
    }

    #[test]
    fn startup_only_settings_do_not_change() {
        let mut config = Config::default();
        let wanted = Config {
            entry_bytes_max: 1 << 20,
            tick: Duration::from_millis(120),
            split_keys: 16,
            ..Config::default()
        };
        assert!(config.update_online(&wanted));
        let expected = Config {
            split_keys: 16,
            ..Config::default()
        };
        assert_eq!(config, expected);
        assert!(!config.update_online(&wanted), "already applied");
    }
}
