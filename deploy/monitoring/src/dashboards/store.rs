//! The dashboard of store resources.

use super::{quantile, rate, selected};
use crate::grafana::{Dashboard, Panel, Unit};

const SELECTED: &str = "instance=~\"$instance\"";

pub fn dashboard() -> Dashboard {
    let mut panels = disk();
    panels.extend(work());
    panels.extend(replicas());
    Dashboard::new(
        "yadkv-store",
        "yadkv: what limits a store?",
        "Disk, memory, threads and replica health of the selected stores.",
        Some("yadkv_store_peers"),
        panels,
    )
}

fn disk() -> Vec<Panel> {
    let share = "instance, budget";
    vec![
        Panel::series(
            "Is the disk slow?",
            "Raft log fsync latency, which every write waits for. A good disk takes at most a few milliseconds.",
            Unit::Seconds,
        )
        .query(
            "{{instance}}: p99",
            quantile(0.99, "yadkv_store_raft_log_sync_seconds", SELECTED, "instance"),
        )
        .query(
            "{{instance}}: p50",
            quantile(0.5, "yadkv_store_raft_log_sync_seconds", SELECTED, "instance"),
        )
        .query(
            "{{instance}}: hangs for",
            format!("yadkv_store_disk_hung_seconds{{{SELECTED}}}"),
        ),
        Panel::series(
            "What is written to the disk?",
            "Raft log, memtable flushes and compactions. Each byte from a client passes through all three.",
            Unit::BytesPerSecond,
        )
        .query(
            "{{instance}}: log",
            rate("yadkv_store_raft_log_written_bytes_total", "instance"),
        )
        .query(
            "{{instance}}: {{by}}",
            rate("yadkv_store_engine_written_bytes_total", "instance, by"),
        ),
        Panel::series(
            "What uses the disk space?",
            "Data and logs of the store, and what is free on the disk.",
            Unit::Bytes,
        )
        .query("{{instance}}: {{engine}}", selected("yadkv_store_disk_bytes"))
        .query("{{instance}}: free", selected("yadkv_store_disk_free_bytes")),
        Panel::series(
            "Which memory budget is used up?",
            "Usage of each budget within store.memory. The caches (block_cache, row_cache, log_entries) are normally full. Any other full budget rejects requests or drops messages.",
            Unit::Fraction,
        )
        .query(
            "{{instance}}: {{budget}}",
            format!(
                "max by ({share}) ({} / {})",
                selected("yadkv_store_memory_bytes"),
                selected("yadkv_store_memory_limit_bytes")
            ),
        ),
    ]
}

fn work() -> Vec<Panel> {
    vec![
        Panel::series(
            "Is a thread at its limit?",
            "Utilization of each Raft worker and apply thread. At 100 %, raise store.workers or store.apply_threads, or add a store.",
            Unit::Fraction,
        )
        .query(
            "{{instance}}: worker {{worker}}",
            rate("yadkv_store_worker_busy_seconds_total", "instance, worker"),
        )
        .query(
            "{{instance}}: apply {{thread}}",
            rate("yadkv_store_apply_busy_seconds_total", "instance, thread"),
        ),
        Panel::series(
            "Does apply keep up?",
            "Regions with committed but unapplied entries. Entries that do not fit in memory are reread from the log.",
            Unit::Number,
        )
        .query(
            "{{instance}}: waiting",
            selected("yadkv_store_apply_queue_regions"),
        )
        .query(
            "{{instance}}: left in the log",
            selected("yadkv_store_apply_queue_left_regions"),
        ),
        Panel::series(
            "Does RocksDB stall writes?",
            "Fraction of time in write stalls. Throttled means that flow control limits clients to prevent one.",
            Unit::Fraction,
        )
        .query(
            "{{instance}}: stalled",
            rate("yadkv_store_engine_stall_seconds_total", "instance"),
        )
        .query(
            "{{instance}}: stopped",
            selected("yadkv_store_engine_writes_stopped"),
        )
        .query(
            "{{instance}}: throttled",
            format!("sgn({})", selected("yadkv_store_write_limit_bytes")),
        ),
        Panel::series(
            "What are the cache hit rates?",
            "Hit rates of the row cache for gets and of the block cache for other reads. It is empty without reads.",
            Unit::Fraction,
        )
        .query(
            "{{instance}}: rows",
            format!(
                "sum by (instance) (rate(yadkv_store_engine_row_lookups_total{{result=\"hit\", {SELECTED}}}[$__rate_interval])) / {}",
                rate("yadkv_store_engine_row_lookups_total", "instance")
            ),
        )
        .query(
            "{{instance}}: blocks",
            format!(
                "sum by (instance) (rate(yadkv_store_engine_block_reads_total{{from=\"cache\", {SELECTED}}}[$__rate_interval])) / {}",
                rate("yadkv_store_engine_block_reads_total", "instance")
            ),
        ),
    ]
}

fn replicas() -> Vec<Panel> {
    vec![
        Panel::series(
            "Do followers lose their leaders?",
            "Elections and leader changes. Both rise when a store fails, and are otherwise near 0.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: campaigns",
            rate("yadkv_store_raft_elections_total", "instance"),
        )
        .query(
            "{{instance}}: new leaders",
            rate("yadkv_store_raft_leader_changes_total", "instance"),
        ),
        Panel::series(
            "Are messages dropped?",
            "Dropped Raft messages by reason. Full queues indicate a slow store or network. Drops after membership or region changes are transient.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: {{reason}}",
            rate("yadkv_store_raft_dropped_messages_total", "instance, reason"),
        ),
        Panel::series(
            "Do replicas move?",
            "Snapshots being sent, received and installed. A persistently high count indicates a network or disk bottleneck.",
            Unit::Number,
        )
        .query("{{instance}}: {{kind}}", selected("yadkv_store_snapshots")),
        Panel::stat(
            "Is any data corrupt?",
            "Corrupt SST files, replicas halted by them, and failed consistency checks since the process started.",
            Unit::Number,
        )
        .red_from(1.0)
        .query(
            "corrupt files",
            format!("sum({})", selected("yadkv_store_damaged_files")),
        )
        .query(
            "halted replicas",
            format!("sum(yadkv_store_peers{{role=\"halted\", {SELECTED}}})"),
        )
        .query(
            "inconsistent replicas",
            format!("sum(yadkv_store_region_checks_total{{found=\"different\", {SELECTED}}})"),
        ),
    ]
}
