//! Alerts about server processes.

use super::{Alert, Severity};

pub const ALERTS: [Alert; 4] = [
    Alert {
        name: "TargetDown",
        expr: "up{job=~\"yadkv-(pd|store|front|etcd)\"} == 0",
        hold: "2m",
        severity: Severity::Warning,
        summary: "{{ $labels.instance }} ({{ $labels.job }}) cannot be scraped",
        description: "The process is down, unreachable or overloaded, so its other alerts cannot fire.",
    },
    Alert {
        name: "Restarts",
        expr: "changes(process_start_time_seconds{job=~\"yadkv-(pd|store|etcd)\"}[1h]) > 2",
        hold: "1m",
        severity: Severity::Warning,
        summary: "{{ $labels.instance }} ({{ $labels.job }}) was started {{ $value }} times in an hour",
        description: "The process is in a restart loop. Its log has the reason.",
    },
    Alert {
        name: "ResidentMemory",
        expr: "process_resident_memory_bytes > on (job, instance) 1.5 * sum by (job, instance) (yadkv_store_memory_limit_bytes) + 268435456",
        hold: "10m",
        severity: Severity::Warning,
        summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory",
        description: "That exceeds 1.5 times the store.memory budgets plus 256 MiB, and risks an OOM kill.",
    },
    Alert {
        name: "CertificateExpiring",
        expr: "yadkv_pd_certificates_expiring > 0 or yadkv_store_certificates_expiring > 0 or yadkv_etcd_certificates_expiring > 0",
        hold: "1m",
        severity: Severity::Warning,
        summary: "A certificate or CA of {{ $labels.instance }} expires soon, or has expired",
        description: "Clients and other servers reject new connections after that. `yadkv ctl doctor` names the file.",
    },
];
