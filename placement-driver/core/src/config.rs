//! The configuration of a PD member.
//!
//! The server fills it from its command line and configuration file. [`Config::validate`] checks
//! ranges and relations; each error names the setting, its value and the allowed range.
//!
//! The fields of [`ScheduleConfig`], [`LogConfig`] and [`GcConfig`] are the settings themselves: they have the names
//! in the configuration file, and the manual prints their docs. Errors call each of these structs a section.

use crate::key_text;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;
use yadkv_proto::codec;
use yadkv_proto::id::PeerId;
use yadkv_proto::placementpb::Scheduler;

/// The longest time that a request waits for a leader, a lease or an applied entry before it is
/// rejected.
pub const HOLD_MAX: Duration = Duration::from_millis(1500);

/// The capacity of each of three queues: parked calls, TSO requests and ReadIndex reads. A full
/// queue rejects requests immediately.
pub const PARKED_MAX: usize = 16_384;

/// The largest target size of a snapshot chunk. A chunk may exceed it by one record of less than 64
/// KiB, and so stays below 1 MiB.
pub const CHUNK_BYTES_MAX: u64 = 960 << 10;
const _: () = assert!(CHUNK_BYTES_MAX + (64 << 10) <= 1 << 20);

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} = {value} is not allowed: use {allowed}")]
pub struct ConfigError {
    /// The dotted name of the setting.
    pub field: String,
    pub value: String,
    pub allowed: String,
}

impl ConfigError {
    pub fn value(field: &str, value: impl ToString, allowed: &str) -> Self {
        Self {
            field: field.to_owned(),
            value: value.to_string(),
            allowed: allowed.to_owned(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAddress {
    /// The Raft node id, starting at 1.
    pub id: PeerId,
    /// The display name.
    pub name: String,
    /// The URL for clients: `http://host:port`, or `https://` with TLS.
    pub client_url: String,
    /// The URL for other members, in the same form.
    pub peer_url: String,
    /// True for a new member that replicates the state but does not vote yet.
    pub is_learner: bool,
}

#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this member.
    pub member: PeerId,
    /// The 1 to 7 initial members, including this one. After a membership change the replicated
    /// list replaces it.
    pub members: Vec<MemberAddress>,
    /// The `host:port` at which members were last seen. They override the configured and the
    /// replicated addresses, because members must find each other before they can replicate anything.
    pub addresses: BTreeMap<PeerId, String>,
    /// Unique per process start, which keeps ReadIndex contexts distinct across restarts.
    pub boot_id: u64,
    /// The seed for election timeouts and the cluster id.
    pub seed: u64,
    pub schedule: ScheduleConfig,
    pub bootstrap: BootstrapConfig,
    pub log: LogConfig,
    pub gc: GcConfig,
    pub timing: Timing,
}

/// The scheduler's timers that are not settings. No lease or election timeout is among them, because those must agree
/// between servers.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time after a reconnect or restart during which a store gets no leaders. It has to catch up and may fail again.
    pub stable_after: Duration,
    /// The backoff for a region that could not be split by load, for example because of a single hot key.
    pub split_retry_after: Duration,
    /// The time without a moved replica after which a rebalance counts as stopped. The largest region needs less at the
    /// lowest pace of a store.
    pub stopped_after: Duration,
}

impl Timing {
    /// Returns the timers, which tests can make `speed` times shorter.
    pub fn at_speed(speed: NonZeroU32) -> Self {
        Self {
            stable_after: Duration::from_secs(30) / speed.get(),
            split_retry_after: Duration::from_secs(600) / speed.get(),
            stopped_after: Duration::from_secs(180) / speed.get(),
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::at_speed(NonZeroU32::MIN)
    }
}

/// The `gc.*` settings for MVCC garbage collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "struct GcSection")]
pub struct GcConfig {
    /// The GC life time, for which old MVCC versions stay readable. It limits the age of snapshots
    /// and of transactions that hold no lock yet. Default 10 min, range 1 s to 30 days. If it is too
    /// small, slow readers fail; if too large, old versions fill the disk and slow down scans.
    #[serde(with = "humantime_serde")]
    pub life: Duration,
}

impl Default for GcConfig {
    fn default() -> Self {
        Self {
            life: Duration::from_secs(600),
        }
    }
}

/// The `log.*` settings for Raft log retention and snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "struct LogSection")]
pub struct LogConfig {
    /// The number of Raft log entries to retain, unless they exceed `keep_bytes`; the log may be a
    /// sixteenth longer. A member that lags further receives a snapshot. Default 100,000, which
    /// covers hours in an idle cluster. If it is too small, a short outage requires a snapshot; if
    /// too large, the log wastes disk space and is slower to replay than a snapshot.
    pub keep_entries: u64,
    /// The bytes of entries to retain. Default 64 MiB, about the state size of a large cluster. The
    /// trade-off is that of `keep_entries`, and startup reads this much.
    #[serde(with = "yadkv_admin_api::size::as_u64")]
    pub keep_bytes: u64,
    /// The size of a snapshot chunk. Default 512 KiB, range 1 KiB to 960 KiB. Small
    /// chunks waste round trips; large ones delay heartbeats.
    #[serde(with = "yadkv_admin_api::size::as_u64")]
    pub chunk_bytes: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            keep_entries: LOG_KEEP_ENTRIES,
            keep_bytes: LOG_KEEP_BYTES,
            chunk_bytes: LOG_CHUNK_BYTES,
        }
    }
}

pub const VOTERS_MAX: usize = 7;
/// Default of [`LogConfig::keep_entries`].
pub const LOG_KEEP_ENTRIES: u64 = 100_000;
/// Default of [`LogConfig::keep_bytes`].
pub const LOG_KEEP_BYTES: u64 = 64 << 20;
/// Default of [`LogConfig::chunk_bytes`].
pub const LOG_CHUNK_BYTES: u64 = 512 << 10;
/// The upper limit of both `log.keep_entries` and `log.keep_bytes`.
const LOG_KEEP_MAX: u64 = 1 << 34;

/// The settings that can change at runtime.
///
/// If members differ, the leader's values govern scheduling, and each member's own values govern
/// its log retention. Apply never reads them, so differences cannot make members diverge. The
/// initial members and regions cannot change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlineConfig {
    pub schedule: ScheduleConfig,
    pub log: LogConfig,
    pub gc: GcConfig,
}

/// The `schedule.*` settings for store liveness, repair and balancing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "struct ScheduleSection")]
pub struct ScheduleConfig {
    /// The time without heartbeats after which a store is Disconnected and gets no new leaders.
    /// Default 20 s. If it is too small, a pause moves leaders; if too large, leaders are sent to a
    /// dead store.
    #[serde(with = "humantime_serde")]
    pub store_disconnect_time: Duration,
    /// The time without heartbeats after which a store is Down and its replicas are replaced.
    /// Default 30 min, and at least `store_disconnect_time`. If it is too small, a reboot
    /// re-replicates the whole store; if too large, data stays under-replicated.
    #[serde(with = "humantime_serde")]
    pub store_dead_time: Duration,
    /// Enables leader balancing. Default true.
    pub balance_leaders: bool,
    /// Enables data balancing. If false, load balancing moves no replicas either. Default true.
    pub balance_data: bool,
    /// The location labels allowed in `store.labels`, widest first. A region's replicas go to
    /// different failure domains where possible, and each label takes priority over all later ones.
    /// Default `zone,rack,host`; `host` defaults to the host in the store's address. Stores with
    /// other labels are rejected.
    pub levels: Vec<String>,
    /// The interval between scheduler passes; a finished operator also triggers one. Default 1 s.
    /// If it is too small, it wastes CPU; if too large, balancing is late.
    #[serde(with = "humantime_serde")]
    pub interval: Duration,
    /// The timeout of each operator step, plus one second per MiB copied. Default 3 min, or three
    /// idle region heartbeats. If it is too small, operators expire before they reach the region's
    /// leader; if too large, a lost operator blocks its region.
    #[serde(with = "humantime_serde")]
    pub operator_timeout: Duration,
    /// The limit on concurrent leader transfers per store. Default 8. If it is too small, balancing
    /// is slow; if too large, transfers come in bursts.
    pub operators_per_store_max: u32,
    /// The number of voters per region. Default 3, range 1 to 9. If it is too small, one failed
    /// disk loses data; if too large, every write costs more.
    pub replicas: u32,
    /// Enables the repair of regions with lost, missing or surplus replicas. Default true.
    pub check_replicas: bool,
    /// The limit on replicas being created on one store for repair. For balancing, a store may have
    /// this many times 64 MiB in flight, and always one region. Default 8, range 1 to 1024. If it
    /// is too small, repair and scale-out are slow; if too large, client latency suffers.
    pub snapshots_per_store_max: u32,
    /// Enables hot-leader scheduling and load-based splits. Default true.
    pub balance_load: bool,
    /// Enables the merging of small adjacent regions. Default true.
    pub merge_regions: bool,
    /// The time after a split during which a region is not merged. A new PD leader does not know of
    /// earlier splits and merges nothing for this long. Default 5 min, range 1 s to 30 days. If it
    /// is too small, pre-split regions merge before they are filled; if too large, empty regions
    /// linger.
    #[serde(with = "humantime_serde")]
    pub merge_pause: Duration,
    /// The time for which manual split keys, including those given at bootstrap, are protected from
    /// merges. Default 1 day, at most 10 years; `0s` disables it. If it is too small, a pre-split
    /// range merges again; if too large, one-off splits linger.
    #[serde(with = "humantime_serde")]
    pub keep_borders: Duration,
}

impl Default for ScheduleConfig {
    fn default() -> Self {
        Self {
            store_disconnect_time: Duration::from_secs(20),
            store_dead_time: Duration::from_secs(30 * 60),
            balance_leaders: true,
            balance_data: true,
            levels: LEVELS.map(String::from).to_vec(),
            interval: Duration::from_secs(1),
            operator_timeout: Duration::from_secs(180),
            operators_per_store_max: 8,
            replicas: 3,
            check_replicas: true,
            snapshots_per_store_max: 8,
            balance_load: true,
            merge_regions: true,
            merge_pause: Duration::from_secs(5 * 60),
            keep_borders: Duration::from_secs(24 * 3600),
        }
    }
}

impl ScheduleConfig {
    /// Returns whether the settings let a scheduler run. It may still be paused.
    pub fn enables(&self, scheduler: Scheduler) -> bool {
        match scheduler {
            Scheduler::BalanceLeaders => self.balance_leaders,
            Scheduler::BalanceData => self.balance_data,
            Scheduler::BalanceLoad => self.balance_load,
            Scheduler::EvictLeaders => true,
        }
    }
}

/// Default of [`ScheduleConfig::levels`].
const LEVELS: [&str; 3] = ["zone", "rack", "host"];
/// The limit on location labels. Each costs one comparison per pair of replicas.
pub(crate) const LEVELS_MAX: usize = 8;

/// The parsed form of the `bootstrap.*` settings. The server declares and documents them, because it
/// reports the split keys as they were written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapConfig {
    pub stores: u32,
    /// [`key_text::parse`] reads their text form.
    pub borders: Vec<Bytes>,
    pub admins: Vec<String>,
}

impl Default for BootstrapConfig {
    fn default() -> Self {
        Self {
            stores: 3,
            borders: Vec::new(),
            admins: Vec::new(),
        }
    }
}

const BOOTSTRAP_STORES_MAX: u32 = 9;
/// All initial regions must fit into one log entry.
const BOOTSTRAP_BOUNDARIES_MAX: usize = 4096;
/// The size limit of one configured split key.
const BOUNDARY_BYTES_MAX: usize = 8 << 10;
/// The size limit of all configured split keys together.
const BOUNDARIES_BYTES_MAX: usize = 1 << 20;

impl Config {
    /// Creates a configuration with default settings.
    pub fn new(member: PeerId, members: Vec<MemberAddress>, boot_id: u64, seed: u64) -> Self {
        Self {
            member,
            members,
            addresses: BTreeMap::new(),
            boot_id,
            seed,
            schedule: ScheduleConfig::default(),
            bootstrap: BootstrapConfig::default(),
            log: LogConfig::default(),
            gc: GcConfig::default(),
            timing: Timing::default(),
        }
    }

    /// Returns the ids of all members in ascending order.
    pub fn member_ids(&self) -> Vec<u64> {
        let ids: BTreeSet<_> = self.members.iter().map(|member| member.id.0).collect();
        ids.into_iter().collect()
    }

    /// Checks ranges and the relations between settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.validate_members()?;
        self.validate_online()?;
        let stores = self.bootstrap.stores;
        if !(1..=BOOTSTRAP_STORES_MAX).contains(&stores) {
            return Err(ConfigError::value("bootstrap.stores", stores, "1 to 9"));
        }
        for admin in &self.bootstrap.admins {
            if let Err(error) = yadkv_access::policy::check_principal(admin) {
                let allowed = format!("the names in certificates ({error})");
                return Err(ConfigError::value(
                    "bootstrap.admins",
                    format!("{admin:?}"),
                    &allowed,
                ));
            }
        }
        if self.bootstrap.borders.len() > BOOTSTRAP_BOUNDARIES_MAX {
            let count = format!("{} keys", self.bootstrap.borders.len());
            return Err(ConfigError::value(
                "bootstrap.borders",
                count,
                "at most 4096 keys",
            ));
        }
        let bytes: usize = self.bootstrap.borders.iter().map(Bytes::len).sum();
        if bytes > BOUNDARIES_BYTES_MAX {
            let shown = format!("{bytes} bytes of keys");
            return Err(ConfigError::value(
                "bootstrap.borders",
                shown,
                "at most 1 MiB in total",
            ));
        }
        for key in &self.bootstrap.borders {
            let continues = codec::encoding_in_front(key).is_some_and(|length| length < key.len());
            if key.is_empty() || key.len() > BOUNDARY_BYTES_MAX || continues {
                return Err(ConfigError::value(
                    "bootstrap.borders",
                    key_text::escape(key),
                    "1 to 8192 bytes with nothing after a complete memcomparable key",
                ));
            }
        }
        Ok(())
    }

    /// Checks the settings that can change at runtime.
    pub(crate) fn validate_online(&self) -> Result<(), ConfigError> {
        self.validate_schedule()?;
        self.validate_log()
    }

    fn validate_members(&self) -> Result<(), ConfigError> {
        let count = self.members.len();
        let voting = self
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .count();
        if !(1..=VOTERS_MAX).contains(&voting) {
            return Err(ConfigError::value("members", voting, "1 to 7 members"));
        }
        let ids: BTreeSet<_> = self.members.iter().map(|member| member.id).collect();
        let urls: BTreeSet<_> = self
            .members
            .iter()
            .map(|member| &member.client_url)
            .collect();
        if ids.len() != count || urls.len() != count || ids.contains(&PeerId::NONE) {
            let shown: Vec<_> = self
                .members
                .iter()
                .map(|m| format!("{} {}", m.id.0, m.client_url))
                .collect();
            return Err(ConfigError::value(
                "members",
                shown.join(", "),
                "unique ids of at least 1 and unique client URLs",
            ));
        }
        if !ids.contains(&self.member) {
            return Err(ConfigError::value(
                "member",
                self.member.0,
                "the id of one of the members",
            ));
        }
        let is_url = |url: &str| url.starts_with("http://") || url.starts_with("https://");
        match self.members.iter().find(|m| !is_url(&m.client_url)) {
            Some(member) => Err(ConfigError::value(
                "client_url",
                &member.client_url,
                "http://host:port or https://host:port",
            )),
            None => Ok(()),
        }
    }

    fn validate_log(&self) -> Result<(), ConfigError> {
        let log = &self.log;
        let ranges = [
            ("log.keep_entries", log.keep_entries, 8, LOG_KEEP_MAX),
            ("log.keep_bytes", log.keep_bytes, 4096, LOG_KEEP_MAX),
            ("log.chunk_bytes", log.chunk_bytes, 1024, CHUNK_BYTES_MAX),
        ];
        let outside = |(_, value, min, max): &(&str, u64, u64, u64)| !(min..=max).contains(&value);
        match ranges.into_iter().find(outside) {
            Some((field, value, min, max)) => {
                let allowed = format!("{min} to {max}");
                Err(ConfigError::value(field, value, &allowed))
            }
            None => Ok(()),
        }
    }

    fn validate_schedule(&self) -> Result<(), ConfigError> {
        let schedule = &self.schedule;
        let second = Duration::from_secs(1);
        let day = 86400 * second;
        let within = |field: &str, value: Duration, min: Duration, max: Duration| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            let allowed = format!("{} to {}", format_duration(min), format_duration(max));
            Err(ConfigError::value(field, format_duration(value), &allowed))
        };
        within(
            "schedule.store_disconnect_time",
            schedule.store_disconnect_time,
            second,
            day,
        )?;
        within(
            "schedule.store_dead_time",
            schedule.store_dead_time,
            schedule.store_disconnect_time,
            365 * day,
        )?;
        within(
            "schedule.interval",
            schedule.interval,
            second / 10,
            3600 * second,
        )?;
        within(
            "schedule.operator_timeout",
            schedule.operator_timeout,
            second,
            day,
        )?;
        within(
            "schedule.merge_pause",
            schedule.merge_pause,
            second,
            30 * day,
        )?;
        within(
            "schedule.keep_borders",
            schedule.keep_borders,
            Duration::ZERO,
            3650 * day,
        )?;
        within("gc.life", self.gc.life, second, 30 * day)?;
        let levels: BTreeSet<_> = schedule.levels.iter().collect();
        let named = schedule.levels.iter().all(|level| is_label_name(level));
        if levels.len() != schedule.levels.len()
            || !named
            || !(1..=LEVELS_MAX).contains(&levels.len())
        {
            return Err(ConfigError::value(
                "schedule.levels",
                schedule.levels.join(","),
                "1 to 8 different names of letters, digits, -, _, . and /, such as zone,rack,host",
            ));
        }
        let counts = [
            (
                "schedule.operators_per_store_max",
                schedule.operators_per_store_max,
                1024,
            ),
            (
                "schedule.snapshots_per_store_max",
                schedule.snapshots_per_store_max,
                1024,
            ),
            ("schedule.replicas", schedule.replicas, BOOTSTRAP_STORES_MAX),
        ];
        let bad = counts
            .into_iter()
            .find(|(_, value, max)| !(1..=*max).contains(value));
        match bad {
            Some((field, value, max)) => {
                Err(ConfigError::value(field, value, &format!("1 to {max}")))
            }
            None => Ok(()),
        }
    }
}

/// Returns whether `text` is a valid label name.
fn is_label_name(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    !text.is_empty() && text.len() <= 63 && text.chars().all(is_part)
}

/// Formats a duration in its largest whole unit.
fn format_duration(duration: Duration) -> String {
    match duration.as_millis() {
        ms if ms % 3_600_000 == 0 && ms > 0 => format!("{}h", ms / 3_600_000),
        ms if ms % 60_000 == 0 && ms > 0 => format!("{}m", ms / 60_000),
        ms if ms % 1000 == 0 => format!("{}s", ms / 1000),
        ms => format!("{ms}ms"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn config() -> Config {
        let members = (1..=3).map(|id| MemberAddress {
            id: PeerId(id),
            name: format!("pd{id}"),
            client_url: format!("http://pd{id}:2379"),
            peer_url: format!("http://pd{id}:2379"),
            is_learner: false,
        });
        Config::new(PeerId(1), members.collect(), 1, 1)
    }

    #[test]
    fn errors_name_field_value_and_range() {
        let mut config = config();
        config.schedule.store_dead_time = Duration::from_secs(19);
        assert_eq!(
            config.validate().unwrap_err().to_string(),
            "schedule.store_dead_time = 19s is not allowed: use 20s to 8760h"
        );
        config.schedule.store_dead_time = Duration::from_secs(20);
        config.validate().unwrap();
        config.bootstrap.borders = vec![codec::encode(b"a"), Bytes::from_static(b"raw")];
        config.validate().unwrap();
        let behind = [&codec::encode(b"a")[..], b"x"].concat();
        config.bootstrap.borders.push(behind.into());
        assert_eq!(
            config.validate().unwrap_err().to_string(),
            "bootstrap.borders = a\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\xf8x is not allowed: \
             use 1 to 8192 bytes with nothing after a complete memcomparable key"
        );
    }
}
