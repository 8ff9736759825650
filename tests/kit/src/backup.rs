//! Commands and data that the backup tests share.
#![allow(clippy::unwrap_used)]

use crate::{Cluster, binary, eventually, http, random_value};
use bytes::Bytes;
use futures::TryStreamExt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use yadkv_client::watch::Event;
use yadkv_client::{Api, Client, Error, Options, Pair, ScanOptions, Timestamp};

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub type Pairs = BTreeMap<Bytes, Bytes>;

/// Starts a cluster without the key with which the harness has probed it.
pub fn empty_cluster(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(settings);
    run(&cluster, "raw delete ready");
    cluster
}

/// Builds a command from words that are separated by spaces.
pub fn command(pd: &str, line: &str) -> Command {
    let (first, rest) = line.split_once(' ').unwrap();
    let mut command = Command::new(binary());
    command
        .args([first, "--pd", pd])
        .args(rest.split(' '))
        .env("YADKV_LOG", "error");
    for name in [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_ENDPOINT_URL",
        "AWS_CA_BUNDLE",
    ] {
        command.env_remove(name);
    }
    command
}

/// Returns the standard output of a successful command, or both outputs of a failed one.
pub fn try_run(pd: &str, line: &str) -> Result<String, String> {
    let output = command(pd, line).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        matches!(output.status.code(), Some(0..=2)),
        "{line}: {output:?}"
    );
    if output.status.success() {
        Ok(text)
    } else {
        Err(text + &String::from_utf8_lossy(&output.stderr))
    }
}

#[track_caller]
pub fn run(cluster: &Cluster, line: &str) -> String {
    try_run(&cluster.pd(), line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Asserts that a command fails with a message that contains `reason`.
#[track_caller]
pub fn fails(cluster: &Cluster, line: &str, reason: &str) {
    let error = try_run(&cluster.pd(), line).expect_err(line);
    assert!(
        error.contains(reason),
        "{line}: expected {reason:?} in: {error}"
    );
}

#[track_caller]
pub fn json(cluster: &Cluster, line: &str) -> Vec<Value> {
    let text = run(cluster, &format!("{line} --json"));
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Returns the ids of the backups that a `backup list` command shows.
#[track_caller]
pub fn listed_ids(cluster: &Cluster, line: &str) -> Vec<Value> {
    Vec::from_iter(json(cluster, line).iter().map(|row| row["id"].clone()))
}

/// Disables and deletes a keyspace.
pub fn delete_keyspace(cluster: &Cluster, name: &str) {
    run(cluster, &format!("ctl keyspace disable {name}"));
    run(cluster, &format!("ctl keyspace delete {name}"));
}

/// Sets the rule `orders` on the raw keys from `a` to `m` of a keyspace.
pub fn set_rule(cluster: &Cluster, keyspace_id: u8, replicas: u8) {
    let [from, to] = [b'a', b'm'].map(|key| {
        let boundary = yadkv_proto::codec::encode(&[b'r', 0, 0, keyspace_id, key]);
        String::from_iter(boundary.iter().map(|byte| format!("\\x{byte:02x}")))
    });
    run(
        cluster,
        &format!("ctl rule set orders --from {from} --to {to} --replicas {replicas}"),
    );
}

/// A command that runs in the background, and is killed when this is dropped.
pub struct Background(pub Child);

pub fn spawn(cluster: &Cluster, line: &str) -> Background {
    Background(
        command(&cluster.pd(), line)
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    )
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        self.0.wait().unwrap();
    }
}

/// Waits until the newest job fulfils a condition, and returns it.
pub fn wait_for_job(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(what, TIMEOUT, || {
        json(cluster, "backup status").pop().filter(&holds)
    })
}

pub fn path(folder: &Path, name: &str) -> String {
    folder.join(name).display().to_string()
}

/// Lists the files under a directory, which may be changing.
pub fn files(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}

pub async fn connect(cluster: &Cluster, keyspace: Option<&str>) -> Client {
    let api = keyspace.map_or(Api::V1, |name| Api::V2 {
        keyspace: name.into(),
    });
    let options = Options {
        api,
        ..Options::default()
    };
    Client::connect(cluster.endpoints.clone(), options)
        .await
        .unwrap()
}

/// Returns `count` keys with incompressible values.
pub fn sample(count: u64, value_bytes: usize) -> Pairs {
    let pair = |number| {
        (
            format!("key{number:06}").into(),
            random_value(number, value_bytes).into(),
        )
    };
    (0..count).map(pair).collect()
}

pub async fn put_raw(client: &Client, pairs: &Pairs) {
    for chunk in Vec::from_iter(pairs.clone()).chunks(100) {
        client.raw().batch_put(chunk.to_vec()).await.unwrap();
    }
}

pub async fn put_txn(client: &Client, pairs: &Pairs) {
    for chunk in Vec::from_iter(pairs.clone()).chunks(100) {
        let put_all = |transaction: yadkv_client::Transaction| async move {
            chunk
                .iter()
                .cloned()
                .try_for_each(|(key, value)| transaction.put(key, value))
        };
        client.transactions().retry(put_all).await.unwrap();
    }
}

pub async fn raw_pairs(client: &Client) -> Pairs {
    let pairs = client.raw().scan("", "", ScanOptions::default());
    pairs
        .map_ok(|Pair { key, value }| (key, value))
        .try_collect()
        .await
        .unwrap()
}

pub async fn txn_pairs(client: &Client) -> Pairs {
    txn_pairs_at(client, client.timestamp().await.unwrap()).await
}

pub async fn txn_pairs_at(client: &Client, timestamp: Timestamp) -> Pairs {
    let snapshot = client.transactions().snapshot(timestamp);
    let pairs = snapshot.scan("", "", ScanOptions::default());
    pairs
        .map_ok(|Pair { key, value }| (key, value))
        .try_collect()
        .await
        .unwrap()
}

/// Asserts that the stores reject reads and writes of a raw key in keyspace DEFAULT because of a fence.
pub async fn assert_fenced(cluster: &Cluster, key: &'static str) {
    let options = Options {
        timeout: Duration::from_secs(3),
        ..Options::default()
    };
    let raw = Client::connect(cluster.endpoints.clone(), options)
        .await
        .unwrap()
        .raw();
    for _ in 0..10 {
        let (get, put) = tokio::join!(raw.get(key), raw.put(key, "intruder"));
        let errors = [get.unwrap_err(), put.unwrap_err()];
        // On a loaded machine an attempt may time out, and the error then does not show the store's answer.
        if errors
            .iter()
            .any(|error| error.to_string().contains("no response: timed out"))
        {
            continue;
        }
        for error in errors {
            assert!(
                matches!(&error, Error::Unavailable { last, .. } if last.contains("is fenced")),
                "{error}"
            );
        }
        return;
    }
    panic!("the stores do not answer in time");
}

/// Returns the raw and the transactional keys of a keyspace.
pub async fn contents(cluster: &Cluster, keyspace: &str) -> (Pairs, Pairs) {
    let client = connect(cluster, Some(keyspace)).await;
    (raw_pairs(&client).await, txn_pairs(&client).await)
}

/// Returns a timestamp above the stamps of all earlier raw writes, and below those of all later ones.
pub async fn checkpoint(client: &Client) -> u64 {
    let mut watch = client
        .raw()
        .watch("", "")
        .live_only()
        .ordered()
        .await
        .unwrap();
    let mut next = async || match watch.try_next().await.unwrap() {
        Some(Event::Checkpoint(cursor)) => cursor.timestamp().version(),
        event => panic!("a client is still writing: {event:?}"),
    };
    let ts = next().await;
    // The second checkpoint has closed the first one on every store.
    next().await;
    ts
}

/// Returns the setting that names a destination `nightly`.
pub fn destination(url: &str) -> String {
    format!("backup.destinations={{nightly={{url=\"{url}\"}}}}")
}

/// Returns the windows and gaps of a keyspace, oldest first.
pub fn windows(cluster: &Cluster, keyspace: &str) -> Vec<Value> {
    let listed =
        try_run(&cluster.pd(), "backup list --windows --from nightly --json").unwrap_or_default();
    let rows = listed
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    rows.filter(|row| {
        row["selection"]["keyspaces"]
            .as_array()
            .unwrap()
            .contains(&keyspace.into())
    })
    .collect()
}

pub fn wait_until_restorable(cluster: &Cluster, keyspace: &str, ts: u64) {
    eventually("the backup reaches the time", TIMEOUT, || {
        (windows(cluster, keyspace).pop()?["to_ts"].as_u64()? >= ts).then_some(())
    });
}

/// Waits until a metric of PD's leader exceeds a value.
pub fn wait_for_metric(cluster: &Cluster, name: &str, above: u64) {
    eventually(name, TIMEOUT, || {
        let pages = cluster
            .endpoints
            .iter()
            .filter_map(|address| http::page(address, "/metrics").ok());
        let text = String::from_iter(pages.map(|(_, text)| text));
        let mut values = text
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        values.any(|value| value > above).then_some(())
    });
}

/// Writes 4 MB into 20 regions, so that a backup has as many pieces.
pub async fn fill(cluster: &Cluster) -> Pairs {
    let (client, pairs) = (connect(cluster, Some("DEFAULT")).await, sample(4000, 1000));
    put_raw(&client, &pairs).await;
    for number in 1..20 {
        run(cluster, &format!("ctl region split key{:06}", number * 200));
    }
    pairs
}

/// Writes an identity file with the `age` tool, and returns its public key.
pub fn generate_key(file: &str) -> String {
    assert!(
        Command::new("age-keygen")
            .args(["-o", file])
            .output()
            .unwrap()
            .status
            .success()
    );
    std::fs::read_to_string(file)
        .unwrap()
        .split_whitespace()
        .find(|word| word.starts_with("age1"))
        .unwrap()
        .to_owned()
}
