//! Transactions: whether they get on, and what keeps them.
//!
//! *Next stop*: [`crate::rules`].

use super::{chosen, quantile, rate};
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

/// The dashboard.
pub fn dashboard() -> Dashboard {
    Dashboard::new(
        "yadkv-transactions",
        "yadkv: do transactions get on?",
        "A transaction locks its keys (prewrite), then commits them: two writes a region. Whoever meets a lock waits for it, \
         or ends it if its client is gone.",
        Some("yadkv_store_peers"),
        vec![
            Panel::series(
                "How much do transactions write?",
                "Requests a second. Commits follow prewrites; far fewer of them mean that transactions are refused.",
                Unit::PerSecond,
            )
            .ask("prewrites", calls("KvPrewrite"))
            .ask("commits", calls("KvCommit"))
            .ask("rollbacks", calls("KvBatchRollback")),
            Panel::series(
                "Which step takes long?",
                "99 % of each take at most this long, from arrival at the store to the answer.",
                Unit::Seconds,
            )
            .ask(
                "{{call}}",
                quantile(0.99, "yadkv_store_request_seconds", STEPS, "call"),
            ),
            Panel::series(
                "Do they fight for the same keys?",
                "locked: another one holds the key; conflict: another one was quicker, begin again; the others should be rare.",
                Unit::PerSecond,
            )
            .ask(
                "{{kind}}",
                rate("yadkv_store_transaction_refusals_total", "kind"),
            ),
            Panel::series(
                "Do clients die in the middle?",
                "Whoever meets a lock asks for the fate of its transaction, and ends the lock if that is over. Without locks that \
                 were left behind there is little to end.",
                Unit::PerSecond,
            )
            .ask("asked", calls("KvCheckTxnStatus"))
            .ask("ended", calls("KvResolveLock")),
            Panel::series(
                "Do transactions last long?",
                "Signs of life, one a second from each commit that takes longer than that: large ones, or such that wait for locks.",
                Unit::PerSecond,
            )
            .ask("signs of life", calls("KvTxnHeartBeat")),
            Panel::series(
                "Does the past go?",
                "How far back old states are kept; it should be little more than gc.life. `yadkv ctl gc` shows what keeps them.",
                Unit::Seconds,
            )
            .ask("kept for", "max(yadkv_pd_safe_point_age_seconds)"),
            Panel::series(
                "How much of it is there?",
                "Old states and other leftovers of transactions, and how many are deleted a second.",
                Unit::Number,
            )
            .ask("left", "max(yadkv_pd_garbage_rows)")
            .ask("deleted a second", rate_of("yadkv_store_swept_rows_total")),
            Panel::series(
                "Do commands wait for a thread?",
                "Reads that miss the cache and transactional commands share the read threads.",
                Unit::Number,
            )
            .ask("{{instance}}: {{queue}}", chosen("yadkv_store_queue_length")),
        ],
    )
}
