//! The dashboard of the placement driver.

use super::{mean, quantile, rate, selected};
use crate::grafana::{Dashboard, Panel, Unit};

const SELECTED: &str = "instance=~\"$instance\"";

pub fn dashboard() -> Dashboard {
    let mut panels = members();
    panels.extend(calls());
    Dashboard::new(
        "yadkv-pd",
        "yadkv: is PD healthy?",
        "PD's members, Raft log and requests. The cluster state is on the overview.",
        Some("yadkv_pd_leads"),
        panels,
    )
}

fn members() -> Vec<Panel> {
    vec![
        Panel::series(
            "Which member is the leader?",
            "1 for the leader. It should be the same one for days.",
            Unit::Number,
        )
        .query("{{instance}}", selected("yadkv_pd_leads")),
        Panel::series(
            "Is leadership stable?",
            "Leader or term changes per hour. More than a few without a restart indicate a slow disk or packet loss.",
            Unit::Number,
        )
        .query(
            "{{instance}}",
            format!(
                "sum by (instance) (increase(yadkv_pd_leader_changes_total{{{SELECTED}}}[1h]))"
            ),
        ),
        Panel::series(
            "Is the disk slow?",
            "Time to write a batch of log entries, with its fsync. Timestamps and every change wait for it.",
            Unit::Seconds,
        )
        .query(
            "{{instance}}: p99",
            quantile(0.99, "yadkv_pd_log_write_seconds", SELECTED, "instance"),
        )
        .query(
            "{{instance}}: p50",
            quantile(0.5, "yadkv_pd_log_write_seconds", SELECTED, "instance"),
        ),
        Panel::series(
            "Is a member lagging?",
            "Regions in each member's map. A member that stays behind has a slow network or disk.",
            Unit::Number,
        )
        .query("{{instance}}", selected("yadkv_pd_map_regions")),
        Panel::series(
            "Does a member need a snapshot?",
            "Raft snapshots by outcome. One is normal after a long absence, but failures leave the member behind.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: {{outcome}}",
            rate("yadkv_pd_state_transfers_total", "instance, outcome"),
        ),
        Panel::series(
            "Are messages between members dropped?",
            "By reason: inbox_full is a member that does not keep up, queue_full one that cannot be reached.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: {{reason}}",
            rate("yadkv_pd_raft_dropped_messages_total", "instance, reason"),
        ),
    ]
}

fn calls() -> Vec<Panel> {
    vec![
        Panel::series(
            "What is the call throughput?",
            "Calls per second. Many region lookups indicate starting clients or stale region caches.",
            Unit::PerSecond,
        )
        .query("{{call}}", rate("yadkv_pd_request_seconds_count", "call")),
        Panel::series(
            "Which calls are slow?",
            "p99 latency by call.",
            Unit::Seconds,
        )
        .query(
            "{{call}}",
            quantile(0.99, "yadkv_pd_request_seconds", SELECTED, "call"),
        ),
        Panel::series(
            "Do calls wait?",
            "Calls that wait for a lease, a timestamp or a leader. They are answered or refused within seconds: a number that \
             stays means that there is no leader.",
            Unit::Number,
        )
        .query("{{instance}}", selected("yadkv_pd_waiting_calls")),
        Panel::series(
            "Do callers go to the wrong member?",
            "Calls that were forwarded to the leader, and calls that were rejected.",
            Unit::PerSecond,
        )
        .query(
            "{{instance}}: forwarded",
            rate("yadkv_pd_forwarded_total", "instance"),
        )
        .query(
            "{{instance}}: rejected",
            rate("yadkv_pd_refused_total", "instance"),
        ),
        Panel::series(
            "Do clients ask for timestamps in batches?",
            "Mean timestamps per TSO request. It is empty without requests.",
            Unit::Number,
        )
        .query("{{instance}}", mean("yadkv_pd_tso_batch")),
        Panel::series(
            "Do operators succeed?",
            "Finished operators by status. A timeout means that a step took too long, and a cancel that the region changed.",
            Unit::PerSecond,
        )
        .query(
            "{{status}}",
            rate("yadkv_pd_operators_ended_total", "status"),
        ),
    ]
}
