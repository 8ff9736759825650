//! Checks the dependencies between crates against the layers in `ARCHITECTURE.md`.

use std::path::Path;
use toml::{Table, Value};

/// Each crate's folder and name, and the workspace crates that it may use, also in tests.
const MAY_USE: &[(&str, &str, &[&str])] = &[
    ("common/metrics", "yadkv-metrics", &[]),
    ("proto", "yadkv-proto", &[]),
    ("common/settings", "yadkv-settings", &[]),
    ("common/tls", "yadkv-tls", &[]),
    ("common/engine", "yadkv-engine", &[]),
    (
        "common/consensus",
        "yadkv-consensus",
        &["yadkv-engine", "yadkv-proto"],
    ),
    ("access/core", "yadkv-access", &["yadkv-proto"]),
    (
        "access/server",
        "yadkv-access-server",
        &["yadkv-access", "yadkv-metrics", "yadkv-proto", "yadkv-tls"],
    ),
    (
        "backup/core",
        "yadkv-backup",
        &["yadkv-client", "yadkv-proto"],
    ),
    ("verify", "yadkv-verify", &["yadkv-client"]),
    ("backup/storage", "yadkv-backup-storage", &["yadkv-backup"]),
    (
        "backup/recovery",
        "yadkv-recovery",
        &["yadkv-client", "yadkv-placement-core", "yadkv-proto"],
    ),
    (
        "storage-node/core",
        "yadkv-storage-core",
        &["yadkv-consensus", "yadkv-engine", "yadkv-proto"],
    ),
    (
        "storage-node/server",
        "yadkv-storage-node",
        &[
            "yadkv-access",
            "yadkv-access-server",
            "yadkv-backup",
            "yadkv-backup-storage",
            "yadkv-client",
            "yadkv-consensus",
            "yadkv-engine",
            "yadkv-metrics",
            "yadkv-proto",
            "yadkv-settings",
            "yadkv-storage-core",
            "yadkv-tls",
        ],
    ),
    (
        "placement-driver/core",
        "yadkv-placement-core",
        &[
            "yadkv-access",
            "yadkv-consensus",
            "yadkv-engine",
            "yadkv-proto",
        ],
    ),
    (
        "placement-driver/server",
        "yadkv-placement-driver",
        &[
            "yadkv-access",
            "yadkv-access-server",
            "yadkv-consensus",
            "yadkv-engine",
            "yadkv-metrics",
            "yadkv-placement-core",
            "yadkv-proto",
            "yadkv-settings",
            "yadkv-tls",
        ],
    ),
    (
        "client",
        "yadkv-client",
        &["yadkv-metrics", "yadkv-proto", "yadkv-tls"],
    ),
    (
        "deploy/monitoring",
        "yadkv-monitoring",
        &[
            "yadkv-client",
            "yadkv-metrics",
            "yadkv-placement-driver",
            "yadkv-storage-node",
        ],
    ),
    (
        "tests/simulation",
        "yadkv-simulation",
        &[
            "yadkv-backup",
            "yadkv-client",
            "yadkv-consensus",
            "yadkv-engine",
            "yadkv-placement-core",
            "yadkv-proto",
            "yadkv-recovery",
            "yadkv-storage-core",
            "yadkv-verify",
        ],
    ),
    (
        "benches",
        "yadkv-benches",
        &[
            "yadkv-client",
            "yadkv-consensus",
            "yadkv-engine",
            "yadkv-proto",
        ],
    ),
    (
        "cli",
        "yadkv",
        &[
            "yadkv-backup",
            "yadkv-backup-storage",
            "yadkv-benches",
            "yadkv-client",
            "yadkv-placement-driver",
            "yadkv-proto",
            "yadkv-recovery",
            "yadkv-settings",
            "yadkv-storage-node",
            "yadkv-tls",
            "yadkv-verify",
        ],
    ),
    ("tests/clock", "yadkv-test-clock", &[]),
    (
        "tests",
        "yadkv-tests",
        &[
            "yadkv",
            "yadkv-backup",
            "yadkv-client",
            "yadkv-engine",
            "yadkv-metrics",
            "yadkv-monitoring",
            "yadkv-proto",
            "yadkv-simulation",
            "yadkv-storage-core",
            "yadkv-tls",
            "yadkv-verify",
        ],
    ),
    ("benches/slow-disk", "yadkv-slow-disk", &[]),
    (
        "benches/cluster",
        "yadkv-cluster-benches",
        &[
            "yadkv-benches",
            "yadkv-client",
            "yadkv-metrics",
            "yadkv-proto",
            "yadkv-simulation",
            "yadkv-tests",
        ],
    ),
];

pub(super) fn check(root: &Path, complaints: &mut Vec<String>) {
    for (folder, name, allowed) in MAY_USE {
        let path = root.join(folder).join("Cargo.toml");
        let Ok(text) = std::fs::read_to_string(&path) else {
            complaints.push(format!("{folder}: has no Cargo.toml; update MAY_USE"));
            continue;
        };
        let manifest: Table = match text.parse() {
            Ok(manifest) => manifest,
            Err(error) => {
                complaints.push(format!("{}: {error}", path.display()));
                continue;
            }
        };
        for used in dependencies(&manifest) {
            let ours = used == "yadkv" || used.starts_with("yadkv-");
            if ours && used != *name && !allowed.contains(&used.as_str()) {
                complaints.push(format!("{folder}/Cargo.toml: {name} may not use {used}"));
            }
        }
    }
}

fn dependencies(manifest: &Table) -> Vec<String> {
    let sections = ["dependencies", "dev-dependencies", "build-dependencies"];
    let tables = sections
        .iter()
        .filter_map(|section| manifest.get(*section).and_then(Value::as_table));
    tables.flat_map(|table| table.keys().cloned()).collect()
}
