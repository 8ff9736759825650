//! The settings of a storage node, under the names used in the configuration file and by `--set`.
//!
//! Unknown names are rejected. [`Config::validate`] runs before anything is opened.

use crate::labels;
use crate::machine::Machine;
use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use yadkv_access_server::cross_site::Guard;
use yadkv_backup::JobLimits;
use yadkv_backup_storage::Destination;
use yadkv_client::TlsFiles;
use yadkv_settings::address;
use yadkv_storage_core::config::{ConfigError, check};
use yadkv_tls::Settings as TlsSection;

/// All settings of a storage node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Addresses, directories, memory and threads.
    pub store: StoreSection,
    /// Raft and region settings.
    pub region: RegionSection,
    /// The destinations and limits of backups and restores.
    pub backup: BackupSection,
    /// TLS certificates. Without them, the server listens only on loopback, unless `insecure` is set.
    pub tls: TlsSection,
}

/// Upper bound of [`Config::data_memtable_bytes`]. Larger memtables would lengthen flushes and
/// recovery, so the block cache gets the rest of their share.
const MEMTABLE_BYTES_MAX: usize = 768 << 20;
/// Lower bound of [`Config::watch_bytes`], which must hold several of the largest values.
const WATCH_BYTES_MIN: usize = 80 << 20;
const MEMORY_MIN: ByteSize = ByteSize::mib(64);
/// Bounds of [`Config::log_segment_bytes`].
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// Upper bound of [`Config::log_kept_bytes`].
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// A log segment, and the recycled segments together, each take at most this fraction of
/// `store.log_size`.
const LOG_PARTS: u64 = 8;

/// The `store.*` settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreSection {
    /// The listen address for clients and other stores. It is also advertised unless
    /// `advertise_addr` is set.
    pub addr: String,
    /// The address that clients and other stores connect to. Defaults to `addr` with the bound
    /// port.
    pub advertise_addr: String,
    /// The listen address for `/metrics`, `/health`, `/regions` and `/config`. Empty disables it. A
    /// wildcard address is advertised with the host of the client address.
    pub status_addr: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// PD addresses, as `host:port`.
    pub pd: Vec<String>,
    /// Up to 16 location labels for replica placement, such as `zone=a,rack=3,host=h7`. None by
    /// default.
    pub labels: String,
    /// The memory budget for caches and queues. Defaults to half the memory of the machine or of
    /// the store's cgroup; at least 64 MiB. Set it if several stores share a host. A small value
    /// sends reads to disk; a large one starves the OS page cache.
    ///
    /// In sixteenths: block cache 3, row cache 2, memtables 6, Raft log index 1, Raft entry cache
    /// 1, requests 1, responses 1, incoming Raft messages 0.5 and the apply queue 0.5. Outgoing
    /// Raft messages may hold another 1, but share their buffers with requests or the entry cache.
    /// Memtables get at most 768 MiB, and the block cache the rest. The process needs up to 128 MiB
    /// more, and watches can add another 4 sixteenths, or 160 MiB if that is more.
    #[serde(with = "yadkv_settings::size")]
    pub memory: ByteSize,
    /// Total size of the Raft logs at which writes are rejected. Default 64 GiB; at least 64 MiB. From half of it, or earlier
    /// on a small disk, the logs keep no entries for a store that is down.
    #[serde(with = "yadkv_settings::size")]
    pub log_size: ByteSize,
    /// Raft workers, which share as few threads as their load allows. Defaults to a quarter of the CPU cores, at most 16;
    /// 1 to 64.
    pub workers: usize,
    /// Threads that apply committed entries. Defaults to a quarter of the CPU cores, at most 16; 1
    /// to 64.
    pub apply_threads: usize,
    /// Threads for point reads and transactional commands that need the disk, each with one disk read in flight.
    /// Defaults to four times the CPU cores, at least 32 and at most 128; 1 to 256.
    pub read_threads: usize,
    /// Threads for scans, each of which waits for the disk reads of one. Defaults to twice the CPU cores, at least 16 and at most
    /// 64; 1 to 256.
    pub scan_threads: usize,
    /// Threads for connections and cached reads. Defaults to half the CPU cores, at most 32; 1 to
    /// 64.
    pub network_threads: usize,
    /// RocksDB compaction threads. Defaults to half the CPU cores, at least 2 and at most 16; 1 to
    /// 64. Too few cause throttled writes.
    pub compaction_threads: usize,
    /// Maximum concurrent snapshots in each direction, and as many again for repairs. Default 4; 1 to 64. A small value slows
    /// re-replication; a large one takes disk bandwidth and memory from requests.
    pub snapshots: usize,
    /// Total snapshot bytes sent per second. Default 100 MiB; at least 1 MiB. While requests or Raft log
    /// syncs are slower than usual, the store sends and receives as little as a sixteenth of it, and repairs keep half.
    #[serde(with = "yadkv_settings::size")]
    pub snapshot_rate: ByteSize,
    /// Bytes per second that RocksDB flushes and compactions may write. Default 64 MiB per core; at
    /// least 8 MiB. A small value causes write stalls; a large one raises write latency during
    /// compactions.
    pub background_rate: ByteSize,
    /// Run threads under `SCHED_BATCH`, so that they preempt each other less. Default false. It can
    /// raise throughput on a host with few cores, but adds latency if other processes keep all
    /// cores busy.
    pub batch_threads: bool,
    /// Capacity of each Raft worker's input queue. Default 16,384; at least 256. A small value
    /// rejects bursts; a large one adds memory use and latency under overload.
    pub inbox: usize,
    /// Interval between store heartbeats to PD. Default 3 s; 100 ms to 60 s.
    #[serde(with = "humantime_serde")]
    pub heartbeat_interval: Duration,
    /// Allow remote hosts to use the status endpoints that change settings or take profiles.
    /// Default false. Enable it only if the status port is on a trusted network.
    pub open_pages: bool,
    /// Host names under which a browser may use this server without TLS, in addition
    /// to IP addresses, `localhost` and the advertised names; default none. Other clients may use
    /// any name.
    pub allowed_hosts: Vec<String>,
}

/// The `region.*` settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegionSection {
    /// Maximum size of one write. Default 8 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub entry_size: ByteSize,
    /// Target size of a Raft entry that batches writes. Default 1 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub pack_size: ByteSize,
    /// Bytes of writes that a region queues before it returns `ServerIsBusy`. Default 32 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub queue_size: ByteSize,
    /// The time that a request waits for a leader. Default 1 s.
    #[serde(with = "humantime_serde")]
    pub park_time: Duration,
    /// Maximum requests per region that wait for a leader. Default 4,096.
    pub parked_max: usize,
    /// Interval between region heartbeats to PD. Default 60 s.
    #[serde(with = "humantime_serde")]
    pub heartbeat_interval: Duration,
    /// Target region size. A region splits above 1.5 times this. Default 256 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub split_size: ByteSize,
    /// Target keys per region. A region splits above 1.5 times this. Default 2.5 million.
    pub split_keys: u64,
    /// The number of fully replicated entries that triggers Raft log compaction. Default 2,048.
    pub log_entries: u64,
    /// The Raft log size that triggers compaction regardless of the entry count. Default 32 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub log_size: ByteSize,
    /// The log length at which compaction stops waiting for a lagging replica, which then needs a
    /// snapshot. Default 1 million.
    pub lag_entries: u64,
    /// The log size at which compaction stops waiting for a lagging replica. Default 256 MiB.
    #[serde(with = "yadkv_settings::size")]
    pub lag_size: ByteSize,
    /// Interval between consistency checks of a region's replicas. Default 24 h; at least 10 s.
    #[serde(with = "humantime_serde")]
    pub check_interval: Duration,
    /// Idle time after which a region hibernates. Default 10 s.
    #[serde(with = "humantime_serde")]
    pub rest_after: Duration,
    /// A stale read of raw keys sees every write that was acknowledged longer ago than this. Default 5 s;
    /// 3 s to 1 h. A small value sends more of those reads to the leader.
    #[serde(with = "humantime_serde")]
    pub stale_max: Duration,
    /// The Raft tick. Default 100 ms; 90 to 150 ms.
    #[serde(with = "humantime_serde")]
    pub tick: Duration,
}

/// The `backup.*` settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupSection {
    /// The destinations that jobs may use, by name; default none. Give every store the same ones. Each
    /// has a `url`, and optionally `endpoint`, `region`, `credentials_file`, `instance_credentials`,
    /// `ca_file`, `virtual_hosted`, `recipients` and `identity_file`.
    pub destinations: BTreeMap<String, Destination>,
    /// The bytes of keys and values per second that this store backs up, verifies or restores. Default
    /// 100 MiB; at least 64 KiB. A large value takes CPU time and disk bandwidth from requests.
    #[serde(with = "yadkv_settings::size")]
    pub rate: ByteSize,
    /// The time for which a job that this store coordinates waits for a destination that fails. Default 1 hour; at
    /// most 12 hours. It applies to the jobs that start afterwards.
    #[serde(with = "humantime_serde")]
    pub retry_time: Duration,
    /// Key ranges that this store works on at once, each with a thread and about 48 MiB in addition to
    /// `store.memory`. Defaults to a quarter of the CPU cores, at least 2 and at most 8; 1 to 64.
    pub tasks: usize,
}

impl Default for BackupSection {
    fn default() -> Self {
        Self {
            destinations: BTreeMap::new(),
            rate: ByteSize::mib(100),
            retry_time: JobLimits::default().retry_time,
            tasks: (Machine::detect().cores / 4).clamp(2, 8),
        }
    }
}

impl BackupSection {
    fn validate(&self) -> Result<(), ConfigError> {
        for (name, destination) in &self.destinations {
            let is_absolute = destination
                .directory()
                .is_none_or(|path| path.is_absolute());
            let problem = destination.validate().err().map(|error| error.to_string());
            check(
                problem.is_none() && is_absolute,
                "backup.destinations",
                format!(
                    "{name} ({})",
                    problem.as_deref().unwrap_or("its path is relative")
                ),
                "an absolute path or an S3 URL, with valid options",
            )?;
        }
        check(
            self.rate >= ByteSize::kib(64),
            "backup.rate",
            self.rate.to_string(),
            "64KiB or more",
        )?;
        check(
            self.retry_time <= JobLimits::RETRY_TIME_MAX,
            "backup.retry_time",
            format!("{:?}", self.retry_time),
            "at most 12h",
        )?;
        check(
            (1..=64).contains(&self.tasks),
            "backup.tasks",
            self.tasks.to_string(),
            "1 to 64",
        )
    }
}

impl Default for StoreSection {
    fn default() -> Self {
        Self::for_machine(Machine::detect())
    }
}

impl StoreSection {
    /// Returns the defaults for a machine.
    pub fn for_machine(
        Machine {
            cores,
            memory_bytes,
        }: Machine,
    ) -> Self {
        let core = yadkv_storage_core::config::Config::default();
        Self {
            addr: "127.0.0.1:20160".into(),
            advertise_addr: String::new(),
            status_addr: "127.0.0.1:20180".into(),
            data_dir: PathBuf::from("data/store"),
            pd: vec!["127.0.0.1:2379".into()],
            labels: String::new(),
            memory: ByteSize::mib((memory_bytes / 2) >> 20).max(MEMORY_MIN),
            log_size: ByteSize::b(core.log_bytes_max),
            workers: (cores / 4).clamp(1, 16),
            apply_threads: (cores / 4).clamp(1, 16),
            read_threads: (4 * cores).clamp(32, 128),
            scan_threads: (2 * cores).clamp(16, 64),
            network_threads: (cores / 2).clamp(1, 32),
            compaction_threads: (cores / 2).clamp(2, 16),
            snapshots: 4,
            snapshot_rate: ByteSize::mib(100),
            background_rate: ByteSize::mib(64 * cores as u64),
            batch_threads: false,
            inbox: 16_384,
            heartbeat_interval: Duration::from_secs(3),
            open_pages: false,
            allowed_hosts: Vec::new(),
        }
    }
}

impl Default for RegionSection {
    fn default() -> Self {
        let core = yadkv_storage_core::config::Config::default();
        Self {
            entry_size: ByteSize::b(core.entry_bytes_max as u64),
            pack_size: ByteSize::b(core.pack_bytes as u64),
            queue_size: ByteSize::b(core.queued_bytes_max as u64),
            park_time: core.park,
            parked_max: core.parked_max,
            heartbeat_interval: core.region_heartbeat,
            split_size: ByteSize::b(core.split_bytes),
            split_keys: core.split_keys,
            log_entries: core.log_entries,
            log_size: ByteSize::b(core.log_bytes),
            lag_entries: core.lag_entries,
            lag_size: ByteSize::b(core.lag_bytes),
            check_interval: core.check_interval,
            rest_after: core.hibernate_after,
            tick: core.tick,
            stale_max: core.stale_max,
        }
    }
}

impl Config {
    /// Returns the guard that refuses requests from foreign web pages, for both ports.
    pub fn cross_site_guard(&self) -> Guard {
        let store = &self.store;
        let hosts = [&store.addr, &store.advertise_addr, &store.status_addr];
        let hosts = hosts.into_iter().chain(&store.allowed_hosts);
        Guard::new(!self.tls.accepts_plain_text(), hosts, "store.allowed_hosts")
    }

    /// Returns the store's certificate for use as a client certificate.
    pub fn client_tls(&self) -> Option<TlsFiles> {
        let tls = &self.tls;
        tls.dials_tls().then(|| TlsFiles {
            ca: tls.ca.clone(),
            identity: Some((tls.cert.clone(), tls.key.clone())),
        })
    }

    /// Returns `parts / 32` of `store.memory`.
    fn memory(&self, parts: u64) -> usize {
        usize::try_from(self.store.memory.as_u64() / 32 * parts).unwrap_or(usize::MAX)
    }

    /// The block cache.
    pub fn cache_bytes(&self) -> usize {
        self.memory(18) - self.data_memtable_bytes()
    }

    /// The row cache.
    pub fn row_bytes(&self) -> usize {
        self.memory(4)
    }

    /// The data engine's memtables.
    pub fn data_memtable_bytes(&self) -> usize {
        self.memory(12).min(MEMTABLE_BYTES_MAX)
    }

    /// The Raft log index. Exceeding it triggers log compaction.
    pub fn log_index_bytes(&self) -> usize {
        self.memory(2)
    }

    /// The size of a log segment, which the cleaner reads whole.
    pub fn log_segment_bytes(&self) -> u64 {
        let bytes = (self.memory(1) as u64).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        bytes.min(self.store.log_size.as_u64() / LOG_PARTS)
    }

    /// The total size of log segments kept for reuse.
    pub fn log_kept_bytes(&self) -> u64 {
        KEPT_BYTES_MAX.min(self.store.log_size.as_u64() / LOG_PARTS)
    }

    /// The Raft entry cache.
    pub fn entry_bytes(&self) -> usize {
        self.memory(2)
    }

    /// Requests in flight.
    pub fn request_bytes(&self) -> usize {
        self.memory(2)
    }

    /// Responses in flight.
    pub fn response_bytes(&self) -> usize {
        self.memory(2)
    }

    /// The single oversized response. It is rare, and outside the budget.
    pub fn large_response_bytes(&self) -> usize {
        self.memory(16)
    }

    /// Entries in incoming Raft messages.
    pub fn incoming_bytes(&self) -> usize {
        self.memory(1)
    }

    /// Entries in outgoing Raft messages.
    pub fn message_bytes(&self) -> usize {
        self.memory(2)
    }

    /// The queues of the feed, and separately the watches of the public service. Both are usually empty,
    /// and outside the budget.
    pub fn watch_bytes(&self) -> usize {
        self.memory(4).max(WATCH_BYTES_MIN)
    }

    /// Returns the settings of the storage core.
    pub fn core(&self) -> yadkv_storage_core::config::Config {
        let bytes = |size: ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
        yadkv_storage_core::config::Config {
            entry_bytes_max: bytes(self.region.entry_size),
            pack_bytes: bytes(self.region.pack_size),
            queued_bytes_max: bytes(self.region.queue_size),
            apply_queue_bytes: self.memory(1),
            park: self.region.park_time,
            parked_max: self.region.parked_max,
            region_heartbeat: self.region.heartbeat_interval,
            log_bytes_max: self.store.log_size.as_u64(),
            split_bytes: self.region.split_size.as_u64(),
            split_keys: self.region.split_keys,
            log_entries: self.region.log_entries,
            log_bytes: self.region.log_size.as_u64(),
            lag_entries: self.region.lag_entries,
            lag_bytes: self.region.lag_size.as_u64(),
            check_interval: self.region.check_interval,
            hibernate_after: self.region.rest_after,
            tick: self.region.tick,
            stale_max: self.region.stale_max,
            ..yadkv_storage_core::config::Config::default()
        }
    }

    /// Checks ranges and relations; the error names field, value and what is allowed.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.core().validate()?;
        self.store.validate()?;
        self.backup.validate()?;
        let missing = self.tls.missing();
        check(
            missing.is_none(),
            missing.unwrap_or("tls"),
            "\"\"".into(),
            "a file; set all of tls.ca, tls.cert and tls.key, or none",
        )?;
        check(
            self.tls.dials_tls() || !self.store.pd.iter().any(|url| yadkv_util::needs_tls(url)),
            "store.pd",
            format!("{:?}", self.store.pd),
            "addresses without https://, unless the store connects with TLS",
        )?;
        let interval = self.tls.reload_interval;
        check(
            self.tls.has_valid_interval(),
            "tls.reload_interval",
            format!("{interval:?}"),
            "10ms to 1h",
        )
    }
}

impl StoreSection {
    fn validate(&self) -> Result<(), ConfigError> {
        check(
            address::advertised("store", &self.advertise_addr, &self.addr).is_ok(),
            "store.advertise_addr",
            format!("{:?}", self.advertise_addr),
            "a reachable host:port; it is required if store.addr is a wildcard address",
        )?;
        labels::parse(&self.labels)?;
        check(
            self.memory >= MEMORY_MIN,
            "store.memory",
            self.memory.to_string(),
            "64MiB or more",
        )?;
        for (name, count) in [
            ("store.workers", self.workers),
            ("store.apply_threads", self.apply_threads),
            ("store.network_threads", self.network_threads),
            ("store.compaction_threads", self.compaction_threads),
            ("store.snapshots", self.snapshots),
        ] {
            check(
                (1..=64).contains(&count),
                name,
                count.to_string(),
                "1 to 64",
            )?;
        }
        for (name, count) in [
            ("store.read_threads", self.read_threads),
            ("store.scan_threads", self.scan_threads),
        ] {
            check(
                (1..=256).contains(&count),
                name,
                count.to_string(),
                "1 to 256",
            )?;
        }
        check(
            self.snapshot_rate >= ByteSize::mib(1),
            "store.snapshot_rate",
            self.snapshot_rate.to_string(),
            "1MiB or more",
        )?;
        check(
            self.background_rate >= ByteSize::mib(8),
            "store.background_rate",
            self.background_rate.to_string(),
            "8MiB or more",
        )?;
        check(
            self.inbox >= 256,
            "store.inbox",
            self.inbox.to_string(),
            "256 or more",
        )?;
        let heartbeat = self.heartbeat_interval;
        check(
            (Duration::from_millis(100)..=Duration::from_secs(60)).contains(&heartbeat),
            "store.heartbeat_interval",
            format!("{heartbeat:?}"),
            "100ms to 60s",
        )?;
        check(
            !self.pd.is_empty(),
            "store.pd",
            "[]".into(),
            "at least one host:port",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_https_address_needs_tls() {
        let mut config = Config::default();
        config.store.pd = vec!["https://pd:2379".into()];
        let refused = config.validate().expect_err("TLS is off").to_string();
        assert!(refused.contains("without https://"), "{refused}");
    }

    #[test]
    fn defaults_follow_the_machine() {
        for (cores, mib, threads, memtables, cache) in [
            (1, 100, [1, 1, 32, 16, 1, 2], 24, 12),
            (16, 65_536, [4, 4, 64, 32, 8, 8], 768, 17_664),
            (256, 65_536, [16, 16, 128, 64, 32, 16], 768, 17_664),
        ] {
            let store = StoreSection::for_machine(Machine {
                cores,
                memory_bytes: mib << 20,
            });
            let found = [
                store.workers,
                store.apply_threads,
                store.read_threads,
                store.scan_threads,
                store.network_threads,
                store.compaction_threads,
            ];
            assert_eq!(found, threads);
            let config = Config {
                store,
                ..Config::default()
            };
            assert_eq!(config.validate(), Ok(()));
            assert_eq!(
                (
                    config.data_memtable_bytes() >> 20,
                    config.cache_bytes() >> 20
                ),
                (memtables, cache)
            );
        }
    }

    #[test]
    fn log_segments_are_a_fraction_of_the_log_size() {
        let bytes = |memory: ByteSize, log_size: ByteSize| {
            let mut config = Config::default();
            config.store.memory = memory;
            config.store.log_size = log_size;
            (config.log_segment_bytes(), config.log_kept_bytes())
        };
        let mib = |number: u64| number << 20;
        for (memory, log_size, expected) in [
            (256, 65_536, (8, 256)),
            (1024, 65_536, (32, 256)),
            (8192, 65_536, (64, 256)),
            (8192, 64, (8, 8)),
            (256, 512, (8, 64)),
        ] {
            let found = bytes(ByteSize::mib(memory), ByteSize::mib(log_size));
            assert_eq!(found, (mib(expected.0), mib(expected.1)));
        }
    }
}
