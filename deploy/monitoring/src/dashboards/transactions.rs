//! The dashboard of transactions, lock contention and MVCC GC.

use super::{quantile, rate, selected};
use crate::grafana::{Dashboard, Panel, Unit};

const STEPS: &str =
    "call=~\"KvGet|KvBatchGet|KvScan|KvPrewrite|KvCommit\", instance=~\"$instance\"";

fn calls(name: &str) -> String {
    let count = "yadkv_store_request_seconds_count";
    format!("sum(rate({count}{{call=\"{name}\", instance=~\"$instance\"}}[$__rate_interval]))")
}

fn rate_of(counter: &str) -> String {
    format!("sum(rate({counter}{{instance=~\"$instance\"}}[$__rate_interval]))")
}

pub fn dashboard() -> Dashboard {
    Dashboard::new(
        "yadkv-transactions",
        "yadkv: are transactions making progress?",
        "A transaction prewrites its keys and then commits them. A client that encounters a lock waits for it, or resolves it once it has expired.",
        Some("yadkv_store_peers"),
        vec![
            Panel::series(
                "How much do transactions write?",
                "Requests per second. A prewrite has no commit if it failed or used one-phase commit.",
                Unit::PerSecond,
            )
            .query("prewrites", calls("KvPrewrite"))
            .query("commits", calls("KvCommit"))
            .query("rollbacks", calls("KvBatchRollback")),
            Panel::series(
                "Which step is slow?",
                "p99 latency within the store.",
                Unit::Seconds,
            )
            .query(
                "{{call}}",
                quantile(0.99, "yadkv_store_request_seconds", STEPS, "call"),
            ),
            Panel::series(
                "Are keys contended?",
                "Key errors by kind. Contention causes locked and conflict, and the other kinds should be rare.",
                Unit::PerSecond,
            )
            .query(
                "{{kind}}",
                rate("yadkv_store_transaction_refusals_total", "kind"),
            ),
            Panel::series(
                "Is there a hot key?",
                "Conflicts, locks met and queued commands on each store's most contended key. `yadkv ctl contention` names it.",
                Unit::PerSecond,
            )
            .query(
                "{{instance}}",
                "yadkv_store_contended_key_events_per_minute{instance=~\"$instance\", rank=\"1\"} / 60",
            ),
            Panel::series(
                "Do clients leave locks behind?",
                "Lock resolver activity. Resolutions are rare unless clients die during their transactions.",
                Unit::PerSecond,
            )
            .query("status checks", calls("KvCheckTxnStatus"))
            .query("resolutions", calls("KvResolveLock")),
            Panel::series(
                "Do transactions last long?",
                "Transaction heartbeats. The SDK sends one per second for each large or waiting transaction.",
                Unit::PerSecond,
            )
            .query("heartbeats", calls("KvTxnHeartBeat")),
            Panel::series(
                "Is the GC safe point advancing?",
                "The safe point's age, which should be slightly above gc.life. `yadkv ctl gc` shows what blocks it.",
                Unit::Seconds,
            )
            .query("safe point age", "max(yadkv_pd_safe_point_age_seconds)"),
            Panel::series(
                "How much garbage is there?",
                "Old MVCC versions and other garbage rows, and the rate at which GC deletes them.",
                Unit::Number,
            )
            .query("garbage rows", "max(yadkv_pd_garbage_rows)")
            .query("deleted per second", rate_of("yadkv_store_swept_rows_total")),
            Panel::series(
                "Do commands wait for a thread?",
                "Reads that miss the cache and transactional commands share the read threads.",
                Unit::Number,
            )
            .query("{{instance}}: {{queue}}", selected("yadkv_store_queue_length")),
        ],
    )
}
