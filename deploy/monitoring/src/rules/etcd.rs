//! Alerts about the etcd fronts.

use super::{Alert, Severity};

pub const ALERTS: [Alert; 4] = [
    Alert {
        name: "FrontWithoutLeader",
        expr: "yadkv_etcd_has_leader == 0",
        hold: "1m",
        severity: Severity::Critical,
        summary: "The etcd front {{ $labels.instance }} has no leader",
        description: "Its writes and linearizable reads fail, and its watches stand still.",
    },
    Alert {
        name: "FrontFillsUp",
        expr: "yadkv_etcd_index_bytes / yadkv_etcd_index_limit_bytes > 0.8 or yadkv_etcd_values_bytes / (yadkv_etcd_values_limit_bytes > 0) > 0.8",
        hold: "5m",
        severity: Severity::Warning,
        summary: "The etcd front {{ $labels.instance }} uses {{ $value | humanizePercentage }} of etcd.memory or etcd.storage",
        description: "At the limit, puts and lease grants fail with etcd's no-space error.",
    },
    Alert {
        name: "FrontErrors",
        expr: "sum by (job, instance) (rate(yadkv_etcd_request_errors_total{kind=~\"unavailable|exhausted|corrupt\"}[5m])) > 0.05 * sum by (job, instance) (rate(yadkv_etcd_request_seconds_count[5m]))",
        hold: "10m",
        severity: Severity::Warning,
        summary: "More than 5 % of the calls to the etcd front {{ $labels.instance }} fail",
        description: "They time out, exceed a limit, or find that the log is corrupt.",
    },
    Alert {
        name: "FrontTakeovers",
        expr: "increase(yadkv_etcd_leader_changes_total[15m]) > 10",
        hold: "5m",
        severity: Severity::Warning,
        summary: "The leader of the etcd front {{ $labels.instance }} keeps changing",
        description: "Each takeover may stop writes for seconds, and renews every lease, so leases may never expire.",
    },
];
