//! The dashboard of the etcd fronts.

use super::{quantile, rate, selected};
use crate::grafana::{Dashboard, Panel, Unit};

const INSTANCES: &str = "instance=~\"$instance\"";

pub fn dashboard() -> Dashboard {
    let index = format!(
        "{} / {}",
        selected("yadkv_etcd_index_bytes"),
        selected("yadkv_etcd_index_limit_bytes")
    );
    Dashboard::new(
        "yadkv-etcd",
        "yadkv: are the etcd fronts healthy?",
        "One front of each keyspace orders its writes. All of them keep its keys in memory, and read values from the stores.",
        Some("yadkv_etcd_leads"),
        vec![
            Panel::series("Which front leads?", "Exactly one front of each keyspace should be at 1.", Unit::Number)
                .query("{{instance}}", selected("yadkv_etcd_leads")),
            Panel::series("What do the fronts serve?", "Calls per second, apart from streams, locks and campaigns.", Unit::PerSecond)
                .query("{{call}}", rate("yadkv_etcd_request_seconds_count", "call")),
            Panel::series("Are the fronts slow?", "p99 latency. A write waits for one commit in the stores, and a read for one scan.", Unit::Seconds)
                .query("{{call}}", quantile(0.99, "yadkv_etcd_request_seconds", INSTANCES, "call")),
            Panel::series("Do calls to the fronts fail?", "Errors by kind. A takeover causes a few that are unavailable, and a full index those that are exhausted.", Unit::PerSecond)
                .query("{{kind}}", rate("yadkv_etcd_request_errors_total", "kind")),
            Panel::series("Does the leading front keep up?", "Writes that wait for a batch. At 32,768 they are refused.", Unit::Number)
                .query("{{instance}}", selected("yadkv_etcd_queued_writes")),
            Panel::series("How full is the index?", "The share of etcd.memory. At 100 %, puts and lease grants fail.", Unit::Fraction)
                .query("{{instance}}", index),
            Panel::series("What fills the index?", "Revisions that rise without ever falling mean that nothing compacts.", Unit::Number)
                .query("{{instance}}: keys", selected("yadkv_etcd_keys"))
                .query("{{instance}}: revisions", selected("yadkv_etcd_retained_revisions"))
                .query("{{instance}}: leases", selected("yadkv_etcd_leases")),
            Panel::series("How large are the values?", "The retained values in the stores, and those in each front's cache.", Unit::Bytes)
                .query("{{instance}}: retained", selected("yadkv_etcd_values_bytes"))
                .query("{{instance}}: cached", selected("yadkv_etcd_cache_bytes")),
            Panel::series("Is the cache of values large enough?", "Values per second that are read from the stores.", Unit::PerSecond)
                .query("{{instance}}", rate("yadkv_etcd_cache_misses_total", "instance")),
            Panel::series("Are the watchers spread?", "Watchers on each front. They stay where they are after a front has restarted.", Unit::Number)
                .query("{{instance}}", selected("yadkv_etcd_watchers")),
        ],
    )
}
