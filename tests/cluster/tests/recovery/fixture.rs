//! Takes the commands from the manual, and runs them.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use yadkv_test_kit::{Cluster, Process, eventually};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// Settings under which PD replaces replicas quickly.
pub(crate) const QUICK: &[&str] = &["schedule.interval=200ms", "store.heartbeat_interval=1s"];
const PAGE: &str = include_str!("../../../../docs/operate/recovery.md");

/// Returns the arguments of all `N` commands in a section of the page, with these variables replaced.
pub(crate) fn procedure<const N: usize>(
    heading: &str,
    variables: &[(&str, &str)],
) -> [Vec<String>; N] {
    let section = PAGE
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .unwrap();
    let value = |word: &str| {
        variables
            .iter()
            .find(|(name, _)| *name == word)
            .map_or(word, |(_, value)| value)
            .to_owned()
    };
    let commands = section
        .lines()
        .filter_map(|line| line.strip_prefix("yadkv "));
    Vec::from_iter(commands.map(|line| line.split(' ').map(value).collect()))
        .try_into()
        .unwrap()
}

/// Returns the standard output of a successful command, or the errors of a failed one.
pub(crate) fn attempt(
    cluster: &Cluster,
    command: &[String],
    more: &[&str],
) -> Result<String, String> {
    let args: Vec<&str> = command
        .iter()
        .map(String::as_str)
        .chain(more.iter().copied())
        .collect();
    let output = cluster.yadkv(&args);
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[track_caller]
pub(crate) fn json(cluster: &Cluster, command: &[String]) -> Vec<Value> {
    let text = attempt(cluster, command, &["--json"]).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in: {text}");
}

#[track_caller]
pub(crate) fn fails(cluster: &Cluster, command: &[String], more: &[&str], reason: &str) {
    assert_contains(&attempt(cluster, command, more).unwrap_err(), reason);
}

pub(crate) fn path(cluster: &Cluster, name: &str) -> String {
    cluster.folder.path().join(name).display().to_string()
}

/// Returns the ids of the stores at these indexes, separated by commas.
pub(crate) fn store_ids(cluster: &Cluster, places: &[usize]) -> String {
    Vec::from_iter(
        places
            .iter()
            .map(|place| cluster.store_id(*place).to_string()),
    )
    .join(",")
}

/// Returns whether a report's `keys` include a key of keyspace DEFAULT.
pub(crate) fn names_key(keys: &Value, kind: &str, key: &str) -> bool {
    keys.as_array().unwrap().iter().any(|range| {
        let [start, end] = ["start", "end"].map(|bound| range[bound].as_str().unwrap());
        range["keyspace"] == "DEFAULT"
            && range["kind"] == kind
            && start <= key
            && (end.is_empty() || key < end)
    })
}

/// Flips a bit in the first occurrence of `text` in each file of a directory.
pub(crate) fn corrupt(directory: &Path, text: &[u8]) {
    let paths = directory
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let changed = paths.filter_map(|path| {
        let mut bytes = fs::read(&path).unwrap();
        let at = bytes
            .windows(text.len())
            .position(|window| window == text)?;
        bytes[at] ^= 1;
        fs::write(&path, bytes).ok()
    });
    assert!(changed.count() > 0, "no file in {directory:?} has the text");
}

/// Waits until every region has three identical voters.
pub(crate) fn wait_for_replicas(cluster: &Cluster) {
    eventually("every region has three identical voters", TIMEOUT, || {
        let is_whole = |region: &Value| {
            let peers = region["peers"].as_array().unwrap();
            peers.len() == 3 && peers.iter().all(|peer| peer["role"] == "Voter")
        };
        cluster
            .rows(&["region"])
            .filter(|regions| regions.iter().all(is_whole))?;
        cluster.rows(&["region", "check"])
    });
}

/// Copies a stopped server's directory beside it, as a file-system snapshot would, and returns the copy.
pub(crate) fn snapshot(server: &Process) -> PathBuf {
    let copy = server.data().with_extension("snapshot");
    let mut command = Command::new("cp");
    command
        .args(["--archive", "--sparse=always"])
        .arg(server.data())
        .arg(&copy);
    assert!(command.status().unwrap().success());
    copy
}

/// Kills a server, and replaces its directory with a snapshot.
pub(crate) fn roll_back(server: &mut Process, snapshot: &Path) {
    server.kill();
    fs::remove_dir_all(server.data()).unwrap();
    fs::rename(snapshot, server.data()).unwrap();
}

/// Waits until every store's copy of PD's metadata has this text.
pub(crate) fn wait_for_metadata(cluster: &Cluster, text: &str) {
    for store in &cluster.stores {
        eventually("the store has refreshed its copy", TIMEOUT, || {
            let copy = fs::read(store.data().join("CLUSTER")).ok()?;
            String::from_utf8_lossy(&copy).contains(text).then_some(())
        });
    }
}
