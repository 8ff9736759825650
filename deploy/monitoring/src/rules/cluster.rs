//! Alerts about the cluster state. Only PD's leader exports it, so `max` selects the leader's
//! value.

use super::{Alert, Severity};

pub const ALERTS: [Alert; 9] = [
    Alert {
        name: "PdLeader",
        expr: "sum by (job) (yadkv_pd_leads) != 1",
        hold: "1m",
        severity: Severity::Critical,
        summary: "{{ $value }} placement drivers ({{ $labels.job }}) claim to be the leader",
        description: "Without a leader there are no timestamps, region lookups or repairs, but cached routes keep working. Two leaders indicate a network partition, or two clusters in one job.",
    },
    Alert {
        name: "StoreDown",
        expr: "max by (job, state) (yadkv_pd_stores{state=~\"Disconnected|Down\"}) > 0",
        hold: "2m",
        severity: Severity::Warning,
        summary: "{{ $value }} stores are {{ $labels.state }}",
        description: "PD gets no heartbeats from them. One more failure can cost their regions the quorum. After schedule.store_dead_time, PD replaces their replicas on other stores.",
    },
    Alert {
        name: "RegionsWithoutLeader",
        expr: "max by (job) (yadkv_pd_regions{state=\"without_leader\"}) > 0",
        hold: "3m",
        severity: Severity::Critical,
        summary: "{{ $value }} regions have no leader",
        description: "Their keys can be neither read nor written. The usual cause is a lost quorum.",
    },
    Alert {
        name: "RegionsNotMended",
        expr: "max by (job, state) (yadkv_pd_regions{state=~\"with_(down|lagging|missing)_peer\"}) > 0",
        hold: "1h",
        severity: Severity::Warning,
        summary: "{{ $value }} regions have been {{ $labels.state }} for an hour",
        description: "They should have been repaired by now. No store can take a replica, operators time out, or a store cannot keep up.",
    },
    Alert {
        name: "RegionsStuck",
        expr: "max by (job) (yadkv_pd_stuck_regions) > 0",
        hold: "10m",
        severity: Severity::Warning,
        summary: "{{ $value }} regions cannot be repaired",
        description: "They lack a replica, or have one on a down or decommissioning store, and no other store can take it. Usually there are too few stores, or their disks are full.",
    },
    Alert {
        name: "OldStatesKept",
        expr: "max by (job) (yadkv_pd_safe_point_age_seconds) > 14400",
        hold: "15m",
        severity: Severity::Warning,
        summary: "The GC safe point is {{ $value | humanizeDuration }} old",
        description: "It should trail the present by gc.life, 10 minutes by default. A GC barrier or a leaderless region blocks it. Old MVCC versions fill the disks and slow down scans.",
    },
    Alert {
        name: "PdClock",
        expr: "abs(yadkv_pd_clock_offset_seconds) > 5 or increase(yadkv_pd_clock_jumps_total[10m]) > 0",
        hold: "1m",
        severity: Severity::Warning,
        summary: "The wall clock of {{ $labels.instance }} has jumped or differs from the cluster clock",
        description: "Timestamps keep advancing at about the real rate. If most PD members have a wall clock that stays ahead for 15 minutes, timestamps follow it, and that cannot be undone. Correct the clock before then.",
    },
    Alert {
        name: "Elections",
        expr: "sum by (job) (increase(yadkv_store_raft_elections_total[15m])) > 5 * sum by (job) (yadkv_store_peers{role=\"leader\"}) + 5",
        hold: "5m",
        severity: Severity::Warning,
        summary: "{{ $value | humanize }} elections in 15 minutes",
        description: "That is more than five per region. Stores or the network repeatedly stall for a second or longer.",
    },
    Alert {
        name: "ReplicasDiffer",
        expr: "increase(yadkv_store_region_checks_total{found=\"different\"}[25h]) > 0",
        hold: "0s",
        severity: Severity::Critical,
        summary: "{{ $labels.instance }} found inconsistent replicas",
        description: "A consistency check found different data at the same log index. The cause is a memory or disk fault that no checksum detected, or a bug in yadkv.",
    },
];
