//! Gauges of memory, disk, queues and RocksDB, computed on each scrape.
//!
//! A scrape visits every replica and reads about a dozen RocksDB properties. That takes
//! milliseconds for thousands of regions, and no lock that requests need.

use crate::clock;
use crate::config::Config;
use crate::machine::DiskSpace;
use crate::metrics::{Metrics, PREFIX};
use crate::router::Router;
use crate::service::RequestHandler;
use crate::transport::raft::RaftClient;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use yadkv_consensus::LogStore;
use yadkv_engine::LogEngine;
use yadkv_engine::comparison::Shortcut;
use yadkv_engine::rocks::{Rocks, RocksStats};
use yadkv_engine::row_cache::{RowCache, RowCacheStats};
use yadkv_metrics::{
    Counter, Description, Error, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, MetricRegistry,
    about, catch_up, catch_up_micros, gauge_value,
};
use yadkv_storage_core::region::frequent_keys::Tally;

/// Describes all metrics of a store, including those in [`crate::metrics`].
pub fn describe() -> Result<Vec<Description>, Error> {
    let meters = MetricRegistry::new(PREFIX);
    Metrics::new(&meters)?;
    Gauges::new(&meters)?;
    meters.add_process()?;
    meters.add_runtime()?;
    Ok(meters.descriptions())
}

/// The components that the gauges read.
pub struct Sources {
    pub config: Config,
    pub handler: RequestHandler,
    pub router: Router,
    pub outgoing: RaftClient,
    pub log: LogStore,
    pub rocks: Arc<Rocks>,
    pub rows: Arc<RowCache<Rocks>>,
}

pub struct Gauges {
    peers: IntGaugeVec,
    queues: IntGaugeVec,
    contended_keys: IntGaugeVec,
    writes_rejected: IntGauge,
    write_limit: IntGauge,
    memory: IntGaugeVec,
    memory_max: IntGaugeVec,
    disk: IntGaugeVec,
    disk_free: IntGauge,
    disk_size: IntGauge,
    disk_stall: IntGauge,
    shortcuts: IntCounterVec,
    engine: Engine,
}

/// The metrics of RocksDB and the row cache.
struct Engine {
    rows: IntCounterVec,
    blocks: IntCounterVec,
    filtered: IntCounter,
    memtable_hits: IntCounter,
    scans: IntCounter,
    scan_reads: IntCounter,
    scan_bytes: IntCounter,
    written: IntCounterVec,
    compaction_read: IntCounter,
    stalled: Counter,
    stopped: IntGauge,
    level0_files: IntGauge,
    pending: IntGauge,
    jobs: IntGaugeVec,
}

impl Gauges {
    pub fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let gauges =
            |name, what, question, label| meters.gauges(about(name, what, question), label);
        Ok(Self {
            peers: gauges(
                "peers",
                "Replicas on this store, by role; halted ones have stopped applying because of corrupt data.",
                "How many replicas and leaders does this store have?",
                "role",
            )?,
            queues: gauges(
                "queue_length",
                "Length of the Raft workers' inboxes, and the reads, scans and writes that wait for admission.",
                "Which thread pool is saturated?",
                "queue",
            )?,
            contended_keys: gauges(
                "contended_key_events_per_minute",
                "Write conflicts, locks met and queued commands on each of the five most contended keys, over the last 10 to 20 s.",
                "Is there a hot key? `yadkv ctl contention` names it.",
                "rank",
            )?,
            writes_rejected: meters.gauge(about(
                "writes_refused",
                "1 while writes are rejected because the Raft logs exceed their limit or the disk is full.",
                "Does the disk have to be cleaned up?",
            ))?,
            write_limit: meters.gauge(about(
                "write_limit_bytes",
                "Bytes per second to which flow control limits client writes; 0 without a limit.",
                "Are writes throttled because compaction is behind?",
            ))?,
            memory: gauges(
                "memory_bytes",
                "Memory in use, by budget of store.memory.",
                "What uses the memory?",
                "budget",
            )?,
            memory_max: gauges(
                "memory_limit_bytes",
                "Limit of each memory budget.",
                "Which budget is used up?",
                "budget",
            )?,
            disk: gauges(
                "disk_bytes",
                "Bytes on disk, of data and of Raft logs.",
                "What uses the disk space?",
                "engine",
            )?,
            disk_free: meters.gauge(about(
                "disk_free_bytes",
                "Free space on the data directory's disk.",
                "When will the disk be full?",
            ))?,
            disk_size: meters.gauge(about(
                "disk_size_bytes",
                "Capacity of the data directory's disk.",
                "What part of the disk is free?",
            ))?,
            disk_stall: meters.gauge(about(
                "disk_hung_seconds",
                "Duration of the current Raft log write stall; 0 below one second.",
                "Is the disk stalled?",
            ))?,
            shortcuts: meters.counters(
                about(
                    "shortcuts_total",
                    "Reads that took a shortcut and were repeated the plain way. Only a development build does that.",
                    "Has a test used every shortcut?",
                ),
                "shortcut",
            )?,
            engine: Engine::new(meters)?,
        })
    }

    /// Updates the gauges before each scrape. The reference is weak, because the status server may
    /// outlive the node.
    pub fn register(self, meters: &MetricRegistry, sources: &Arc<Sources>) {
        let sources = Arc::downgrade(sources);
        meters.on_scrape(move || {
            let Some(sources) = sources.upgrade() else {
                return;
            };
            self.update_peers(&sources);
            self.update_queues(&sources);
            self.update_contended_keys(&sources);
            for shortcut in Shortcut::ALL {
                let counter = self.shortcuts.with_label_values(&[shortcut.name()]);
                catch_up(&counter, sources.rows.compared_reads(shortcut));
            }
            let activity = sources.rocks.stats();
            let rows = sources.rows.stats();
            self.update_memory(&sources, &activity, rows);
            self.update_disk(&sources);
            self.engine.update(&activity, rows);
        });
    }

    fn update_peers(&self, sources: &Sources) {
        let mut leaders = 0;
        let mut followers = 0;
        let mut halted = 0;
        for view in sources.handler.dispatcher.store_state.regions.all() {
            match (
                view.lifecycle().is_halted(),
                view.lease().delegate().is_some(),
            ) {
                (true, _) => halted += 1,
                (false, true) => leaders += 1,
                (false, false) => followers += 1,
            }
        }
        let roles = [
            ("leader", leaders),
            ("follower", followers),
            ("halted", halted),
        ];
        for (role, count) in roles {
            self.peers.with_label_values(&[role]).set(count);
        }
    }

    fn update_queues(&self, sources: &Sources) {
        let show = |name, length: usize| {
            let gauge = self.queues.with_label_values(&[name]);
            gauge.set(gauge_value(length));
        };
        show("worker", sources.router.waiting());
        show("read", sources.handler.reads.points.waiting());
        show("write", sources.handler.writes.waiting());
        show("scan", sources.handler.reads.scans.waiting());
        let refuses = sources.handler.dispatcher.log_full.load(Ordering::Relaxed);
        self.writes_rejected.set(refuses.into());
        self.write_limit
            .set(gauge_value(sources.handler.writes.rate()));
    }

    /// Anyone may read the metrics, so they name no key.
    fn update_contended_keys(&self, sources: &Sources) {
        const RANKS: [&str; 5] = ["1", "2", "3", "4", "5"];
        let contended = sources
            .handler
            .dispatcher
            .store_state
            .regions
            .contended_set();
        let report = contended.keys.report(clock::moment(), RANKS.len());
        for (index, rank) in RANKS.into_iter().enumerate() {
            let events = report.keys.get(index).map_or(0, |key| key.counts.total());
            let per_minute = u128::from(events) * 60_000 / report.covers.as_millis();
            let gauge = self.contended_keys.with_label_values(&[rank]);
            gauge.set(gauge_value(per_minute));
        }
    }

    fn update_memory(&self, sources: &Sources, activity: &RocksStats, rows: RowCacheStats) {
        let config = &sources.config;
        let handler = &sources.handler;
        let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let index = sources.log.engine().recent_statistics().memory_bytes;
        let waiting = usize::try_from(handler.metrics.apply.queue_bytes.get()).unwrap_or(0);
        let budgets = [
            (
                "block_cache",
                bytes(activity.cache_bytes),
                config.cache_bytes(),
            ),
            ("row_cache", bytes(rows.bytes), config.row_bytes()),
            (
                "memtables",
                bytes(activity.memtable_bytes),
                config.data_memtable_bytes(),
            ),
            ("log_index", bytes(index), config.log_index_bytes()),
            (
                "log_entries",
                sources.log.cached_bytes(),
                config.entry_bytes(),
            ),
            (
                "requests",
                handler.request_budget.held(),
                config.request_bytes(),
            ),
            (
                "answers",
                handler.response_budget.held(),
                config.response_bytes(),
            ),
            (
                "arriving_messages",
                sources.router.incoming_bytes(),
                config.incoming_bytes(),
            ),
            (
                "leaving_messages",
                sources.outgoing.held(),
                config.message_bytes(),
            ),
            ("apply_queue", waiting, config.core().apply_queue_bytes),
        ];
        for (name, used, limit) in budgets {
            self.memory
                .with_label_values(&[name])
                .set(gauge_value(used));
            self.memory_max
                .with_label_values(&[name])
                .set(gauge_value(limit));
        }
    }

    fn update_disk(&self, sources: &Sources) {
        let data = sources.rocks.statistics().disk_bytes;
        let log = sources.log.engine().recent_statistics().disk_bytes;
        for (name, bytes) in [("data", data), ("log", log)] {
            self.disk.with_label_values(&[name]).set(gauge_value(bytes));
        }
        let folder: &PathBuf = &sources.config.store.data_dir;
        // A disk that cannot be queried counts as full.
        let disk = DiskSpace::of(folder).unwrap_or_default();
        self.disk_free.set(gauge_value(disk.available));
        self.disk_size.set(gauge_value(disk.capacity));
        let stall = sources
            .handler
            .dispatcher
            .disk_stalls
            .stalled_for(clock::moment());
        self.disk_stall
            .set(gauge_value(stall.unwrap_or_default().as_secs()));
    }
}

fn row_lookups(meters: &MetricRegistry) -> Result<IntCounterVec, Error> {
    let lookups = about(
        "engine_row_lookups_total",
        "Row cache lookups, by result. A miss reads RocksDB.",
        "Does the working set fit into the row cache?",
    );
    meters.counters(lookups, "result")
}

impl Engine {
    fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let counter = |name, what, question| meters.counter(about(name, what, question));
        let gauge = |name, what, question| meters.gauge(about(name, what, question));
        Ok(Self {
            rows: row_lookups(meters)?,
            blocks: meters.counters(
                about(
                    "engine_block_reads_total",
                    "SST block reads, by source: the block cache or the file.",
                    "Is the block cache too small?",
                ),
                "from",
            )?,
            filtered: counter(
                "engine_filtered_lookups_total",
                "SST lookups avoided by a Bloom filter.",
                "Do the filters work?",
            )?,
            memtable_hits: counter(
                "engine_memtable_hits_total",
                "Lookups served from a memtable.",
                "Do reads hit recently written data?",
            )?,
            scans: counter(
                "engine_scans_total",
                "Scans of a column family, without those of snapshots and backups. A transactional scan makes about three.",
                "How many scans does RocksDB serve?",
            )?,
            scan_reads: counter(
                "engine_scan_file_reads_total",
                "Blocks that those scans have read from files.",
                "How many disk reads does a scan cost?",
            )?,
            scan_bytes: counter(
                "engine_scan_file_bytes_total",
                "Bytes of those blocks.",
                "How much disk bandwidth do scans use?",
            )?,
            written: meters.counters(
                about(
                    "engine_written_bytes_total",
                    "Bytes that RocksDB wrote, by flushes and by compactions.",
                    "What is the write amplification?",
                ),
                "by",
            )?,
            compaction_read: counter(
                "engine_compaction_read_bytes_total",
                "Bytes that compactions read.",
                "How much disk bandwidth do compactions use?",
            )?,
            stalled: meters.seconds(about(
                "engine_stall_seconds_total",
                "Duration of RocksDB write stalls, caused by flushes or compactions falling behind.",
                "Is the disk too slow for the writes?",
            ))?,
            stopped: gauge(
                "engine_writes_stopped",
                "1 while RocksDB has stopped writes.",
                "Does apply wait for compactions?",
            )?,
            level0_files: gauge(
                "engine_level0_files",
                "SST files in level 0, which every lookup has to search.",
                "Are reads slow because compactions are behind?",
            )?,
            pending: gauge(
                "engine_pending_compaction_bytes",
                "Estimated bytes of pending compactions.",
                "How far are compactions behind?",
            )?,
            jobs: meters.gauges(
                about(
                    "engine_jobs",
                    "Running flushes and compactions.",
                    "Which background work is using the disk?",
                ),
                "kind",
            )?,
        })
    }

    fn update(&self, now: &RocksStats, rows: RowCacheStats) {
        for (result, total) in [("hit", rows.hits), ("miss", rows.misses)] {
            catch_up(&self.rows.with_label_values(&[result]), total);
        }
        for (from, total) in [("cache", now.cache_hits), ("file", now.cache_misses)] {
            catch_up(&self.blocks.with_label_values(&[from]), total);
        }
        let written = [
            ("flush", now.flush_bytes),
            ("compaction", now.compaction_write_bytes),
        ];
        for (by, total) in written {
            catch_up(&self.written.with_label_values(&[by]), total);
        }
        catch_up(&self.filtered, now.filtered);
        catch_up(&self.memtable_hits, now.memtable_hits);
        catch_up(&self.scans, now.scans.scans);
        catch_up(&self.scan_reads, now.scans.file_reads);
        catch_up(&self.scan_bytes, now.scans.file_bytes);
        catch_up(&self.compaction_read, now.compaction_read_bytes);
        catch_up_micros(&self.stalled, now.stall_micros);
        self.stopped.set(now.stopped.into());
        self.level0_files.set(gauge_value(now.level0_files));
        self.pending.set(gauge_value(now.pending_compaction_bytes));
        for (kind, count) in [("flush", now.flushes), ("compaction", now.compactions)] {
            self.jobs.with_label_values(&[kind]).set(gauge_value(count));
        }
    }
}
