//! The latency dashboard, which follows a request through a store.

use super::overview::SINGLE_KEY;
use super::{mean, quantile, rate, selected};
use crate::grafana::{Dashboard, Panel, Unit};

const SELECTED: &str = "instance=~\"$instance\"";

pub fn dashboard() -> Dashboard {
    let mut panels = seen_from_outside();
    panels.extend(writes());
    panels.extend(threads());
    panels.extend(watches());
    Dashboard::new(
        "yadkv-hot-path",
        "yadkv: where does request latency come from?",
        "A write waits for its region, the Raft log fsync, a quorum and apply. A lease read waits for none of them.",
        Some("yadkv_store_peers"),
        panels,
    )
}

fn seen_from_outside() -> Vec<Panel> {
    vec![
        Panel::series(
            "Which SDK calls are slow?",
            "p99 latency including retries, from applications that export ClientMetrics.",
            Unit::Seconds,
        )
        .query(
            "{{call}}",
            quantile(0.99, "yadkv_client_call_seconds", "", "call"),
        ),
        Panel::heatmap(
            "How long do single-key requests take?",
            "Latency within the store. The lower band is lease reads, and the upper band is writes.",
            Unit::Seconds,
        )
        .query(
            "{{le}}",
            format!(
                "sum by (le) (rate(yadkv_store_request_seconds_bucket{{{SINGLE_KEY}, {SELECTED}}}[$__rate_interval]))"
            ),
        ),
        Panel::series(
            "Are reads served under the leader lease?",
            "A lease read is local. A ReadIndex read waits for a quorum.",
            Unit::PerSecond,
        )
        .query(
            "lease reads",
            format!("sum(rate({}[$__rate_interval]))", selected("yadkv_store_lease_reads_total")),
        )
        .query(
            "ReadIndex reads",
            format!("sum(rate({}[$__rate_interval]))", selected("yadkv_store_index_reads_total")),
        ),
        Panel::series(
            "Where do requests wait?",
            "Requests wait for earlier writes (queued), a quorum (proposed), ReadIndex (reads) or a leader (parked).",
            Unit::Number,
        )
        .query(
            "{{where}}",
            format!(
                "sum by (where) ({})",
                selected("yadkv_store_raft_waiting_requests")
            ),
        ),
    ]
}

fn writes() -> Vec<Panel> {
    vec![
        Panel::series(
            "Which step of a write is slow?",
            "p99 of each step. The time from proposal to commit includes the log writes of the leader and a follower.",
            Unit::Seconds,
        )
        .query(
            "log: write",
            quantile(0.99, "yadkv_store_raft_log_write_seconds", SELECTED, ""),
        )
        .query(
            "log: sync",
            quantile(0.99, "yadkv_store_raft_log_sync_seconds", SELECTED, ""),
        )
        .query(
            "from proposal to commit",
            quantile(0.99, "yadkv_store_raft_commit_seconds", SELECTED, ""),
        )
        .query(
            "apply",
            quantile(0.99, "yadkv_store_apply_seconds", SELECTED, ""),
        ),
        Panel::series(
            "Are proposals batched?",
            "Mean commands per Raft entry. It rises with load, and 1 means no batching.",
            Unit::Number,
        )
        .query(
            "{{instance}}",
            format!(
                "{} / {}",
                rate("yadkv_store_raft_proposed_commands_total", "instance"),
                rate("yadkv_store_raft_proposals_total", "instance")
            ),
        ),
        Panel::series(
            "Do regions share fsyncs?",
            "Regions whose entries share one write and one fsync, on average.",
            Unit::Number,
        )
        .query("{{instance}}", mean("yadkv_store_raft_batch_regions")),
        Panel::series(
            "What is the apply throughput?",
            "Entries and pairs per second, on all replicas together.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: entries",
            rate("yadkv_store_apply_entries_total", "instance"),
        )
        .query(
            "{{instance}}: pairs",
            rate("yadkv_store_apply_keys_total", "instance"),
        ),
    ]
}

fn threads() -> Vec<Panel> {
    vec![
        Panel::series(
            "Which thread pool is saturated?",
            "Queue lengths of the Raft workers, the read pool and the network runtime.",
            Unit::Number,
        )
        .query("{{instance}}: {{queue}}", selected("yadkv_store_queue_length"))
        .query(
            "{{instance}}: connections",
            selected("yadkv_store_runtime_queue_length"),
        ),
        Panel::series(
            "How much CPU do the stores use?",
            "Cores used by the whole process, and by its network runtime.",
            Unit::Number,
        )
        .query(
            "{{instance}}",
            "sum by (instance) (rate(process_cpu_seconds_total{job=\"yadkv-store\", instance=~\"$instance\"}[$__rate_interval]))",
        )
        .query(
            "{{instance}}: connections",
            rate("yadkv_store_runtime_busy_seconds_total", "instance"),
        ),
    ]
}

fn watches() -> Vec<Panel> {
    vec![
        Panel::series(
            "Do watches keep up?",
            "The age of the oldest checkpoint and of the oldest closed timestamp. If only the first grows, a consumer or a lock is the cause.",
            Unit::Seconds,
        )
        .query("{{instance}}: checkpoint", selected("yadkv_store_watch_lag_seconds"))
        .query("{{instance}}: closed timestamp", selected("yadkv_store_closed_timestamp_lag_seconds")),
        Panel::series(
            "What do watches and stale reads cost?",
            "Events sent, stale reads served, and queue overflows, after which a watch reads its changes from disk.",
            Unit::PerSecond,
        )
        .query("{{instance}}: events", rate("yadkv_store_watch_events_total", "instance"))
        .query("{{instance}}: overflows", rate("yadkv_store_watch_overflows_total", "instance"))
        .query("{{instance}}: stale reads", rate("yadkv_store_stale_reads_total", "instance")),
    ]
}
