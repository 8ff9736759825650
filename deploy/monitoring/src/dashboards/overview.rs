//! The overview dashboard, which shows cluster health on one screen.

use super::quantile;
use crate::grafana::{Dashboard, Panel, Unit};

/// Matches single-key calls, whose latency does not depend on a batch or range size.
pub const SINGLE_KEY: &str = "call=~\"RawGet|RawPut|RawDelete|RawGetKeyTtl|RawCompareAndSwap\"";

pub fn dashboard() -> Dashboard {
    let mut panels = states();
    panels.extend(requests());
    panels.extend(balance());
    Dashboard::new(
        "yadkv-overview",
        "yadkv: is the cluster healthy?",
        "The whole cluster. The first row is green when no action is needed.",
        None,
        panels,
    )
}

fn states() -> Vec<Panel> {
    vec![
        Panel::stat(
            "Is a server unreachable?",
            "Servers that Prometheus cannot scrape. Its Targets page lists them.",
            Unit::Number,
        )
        .red_from(1.0)
        .query("unreachable servers", "sum(1 - up{job=~\"yadkv-(pd|store)\"})"),
        Panel::stat(
            "Does PD have one leader?",
            "It should be 1. Without a leader there are no timestamps, region lookups or repairs. See the PD dashboard.",
            Unit::Number,
        )
        .green_at(1)
        .query("leaders", "sum(yadkv_pd_leads)"),
        Panel::stat(
            "Is data unavailable?",
            "Regions for which PD knows no leader. `yadkv ctl region --state no-leader` lists them.",
            Unit::Number,
        )
        .red_from(1.0)
        .query(
            "regions without leader",
            "max(yadkv_pd_regions{state=\"without_leader\"})",
        ),
        Panel::stat(
            "Is a store down?",
            "A store without heartbeats is first Disconnected and then Down, when PD replaces its replicas. `yadkv ctl store` lists them.",
            Unit::Number,
        )
        .red_from(1.0)
        .query(
            "{{state}}",
            "max by (state) (yadkv_pd_stores{state=~\"Disconnected|Down\"})",
        ),
        Panel::series(
            "Is data one failure away from being unavailable?",
            "Regions with a down, lagging or missing peer. Brief lag is normal, but a persistent count is not.",
            Unit::Number,
        )
        .query(
            "{{state}}",
            "max by (state) (yadkv_pd_regions{state=~\"with_.*\"})",
        ),
        Panel::table(
            "Which alerts fire?",
            "Each alert has a runbook in the manual. The table is empty when the cluster is healthy.",
        )
        .query(
            "",
            "sum by (alertname, severity, instance) (ALERTS{alertname=~\"Yadkv.*\", alertstate=\"firing\"})",
        ),
    ]
}

fn requests() -> Vec<Panel> {
    vec![
        Panel::series(
            "What is the request throughput?",
            "Requests per second by call. Unused calls are hidden.",
            Unit::PerSecond,
        )
        .query(
            "{{call}}",
            "sum by (call) (rate(yadkv_store_request_seconds_count[$__rate_interval])) > 0",
        ),
        Panel::series(
            "What is the single-key latency?",
            "Latency within the store, without the network. The latency dashboard breaks it down.",
            Unit::Seconds,
        )
        .query(
            "p50",
            quantile(0.5, "yadkv_store_request_seconds", SINGLE_KEY, ""),
        )
        .query(
            "p99",
            quantile(0.99, "yadkv_store_request_seconds", SINGLE_KEY, ""),
        ),
        Panel::series(
            "Why are requests refused?",
            "Routing errors such as not_leader and epoch_not_match are transient. Persistent server_is_busy or disk_full errors need action.",
            Unit::PerSecond,
        )
        .query(
            "{{kind}}",
            "sum by (kind) (rate(yadkv_store_request_errors_total[$__rate_interval]))",
        ),
    ]
}

fn balance() -> Vec<Panel> {
    vec![
        Panel::series(
            "Are leaders spread evenly?",
            "Leaders per store. PD rebalances them within minutes after a store returns.",
            Unit::Number,
        )
        .query("store {{store}}", "max by (store) (yadkv_pd_store_leaders)"),
        Panel::series(
            "Is the cluster being repaired or rebalanced?",
            "Running operators (`yadkv ctl operator list`), and the imbalance between stores in percent, which should fall after a store is added or removed.",
            Unit::Number,
        )
        .query("running", "max(yadkv_pd_operators)")
        .query(
            "{{what}}, % imbalance",
            "max by (what) (yadkv_pd_uneven_percent)",
        ),
        Panel::series(
            "How full are the disks?",
            "Usage of each store's data disk. Writes are refused when less than 256 MiB are free.",
            Unit::Fraction,
        )
        .query(
            "{{instance}}",
            "1 - yadkv_store_disk_free_bytes / yadkv_store_disk_size_bytes",
        ),
    ]
}
