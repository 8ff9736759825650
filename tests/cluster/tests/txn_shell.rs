//! `yadkv txn shell` over real processes: scripts, the output of `txn scan` as input, and locks after the command exits.

use bytes::Bytes;
use futures::TryStreamExt;
use std::io::{Seek, Write};
use std::process::{Command, Output};
use yadkv_client::raw::ScanOptions;
use yadkv_client::{DEFAULT_KEYSPACE, TransactionClient};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::shared_cluster::OwnKeyspace;
use yadkv_test_kit::{Cluster, binary, txn_split_key};

fn shell(cluster: &Cluster, keyspace: &str, script: &str) -> Output {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(script.as_bytes()).unwrap();
    input.rewind().unwrap();
    let mut command = Command::new(binary());
    command.args([
        "txn",
        "--pd",
        &cluster.pd(),
        "--keyspace",
        keyspace,
        "shell",
    ]);
    command.stdin(input).output().unwrap()
}

fn succeeds(keyspace: &OwnKeyspace, script: &str) {
    let output = shell(&keyspace.cluster, keyspace.name, script);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{errors}");
}

fn scan(keyspace: &OwnKeyspace, flags: &[&str]) -> String {
    let cluster = &keyspace.cluster;
    cluster.run(
        &[
            &[
                "txn",
                "--pd",
                &cluster.pd(),
                "--keyspace",
                keyspace.name,
                "scan",
            ],
            flags,
        ]
        .concat(),
    )
}

/// Turns every line into a statement, and all of them into one transaction.
fn transaction(verb: &str, lines: &str) -> String {
    let statements = lines.lines().map(|line| [verb, " ", line, "\n"].concat());
    format!("begin\n{}commit\n", statements.collect::<String>())
}

async fn stored(client: &TransactionClient) -> Vec<(Bytes, Bytes)> {
    let pairs = client
        .begin()
        .await
        .unwrap()
        .scan("", "", ScanOptions::default());
    let pairs = pairs.map_ok(|pair| (pair.key, pair.value));
    pairs.try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_of_scan_restores_the_same_pairs() {
    let keyspace = OwnKeyspace::create("shell-scan");
    let client = keyspace.connect().await.transactions();
    let awkward = [
        "", " ", "a b", " a ", "\"a\"", "\"a b\"", "'", "a\tb", "\\", "é\u{a0}", "\r\n",
    ];
    let mut texts: Vec<Vec<u8>> = awkward.map(Vec::from).into();
    texts.extend((0..=255).map(|byte| vec![byte, b'k', byte]));
    let writer = client.begin().await.unwrap();
    for (key, value) in texts.iter().zip(texts.iter().cycle().skip(4)) {
        writer.put(key.clone(), value.clone()).unwrap();
    }
    writer.commit().await.unwrap();
    let before = stored(&client).await;
    assert_eq!(before.len(), texts.len());

    let pairs = scan(&keyspace, &[]);
    succeeds(
        &keyspace,
        &transaction("delete", &scan(&keyspace, &["--keys-only"])),
    );
    assert_eq!(stored(&client).await, []);
    succeeds(&keyspace, &transaction("put", &pairs));
    assert_eq!(stored(&client).await, before);
}

#[test]
fn tabs_and_quotes_separate_keys_and_an_ambiguous_line_changes_nothing() {
    let keyspace = OwnKeyspace::create("shell-quotes");
    succeeds(&keyspace, "put ada\t10\r\nput \"a b\" c\r\n");
    let expected = "a\\x20b\tc\nada\t10\n";
    assert_eq!(scan(&keyspace, &[]), expected);
    let refused = shell(
        &keyspace.cluster,
        keyspace.name,
        "begin\nput ada 11\nput New York\t12\ncommit\n",
    );
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        errors.contains("line 3: it is unclear whether the tab"),
        "{errors}"
    );
    assert_eq!(scan(&keyspace, &[]), expected);
}

#[test]
fn no_lock_is_left_when_the_command_exits() {
    let cluster = Cluster::start(&[]);
    let boundary = txn_split_key("key0001");
    cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    // 2,000 keys use two-phase commit and 2 keys use async commit. The last script fails after its commit.
    for (keys, after) in [(2000, ""), (2, ""), (2000, "nonsense\n")] {
        let lines: Vec<_> = (0..keys).map(|key| format!("key{key:04} {keys}")).collect();
        let output = shell(
            &cluster,
            DEFAULT_KEYSPACE,
            &(transaction("put", &lines.join("\n")) + after),
        );
        assert!(output.stdout.starts_with(b"committed at "), "{output:?}");
        assert_eq!(output.status.success(), after.is_empty(), "{output:?}");
        let locks = cluster.ctl(&["locks", "--limit", "5000"]);
        assert_eq!(locks.len(), 0, "locks after a commit of {keys} keys");
    }
}

#[test]
fn a_script_counts_sets_ttls_and_deletes_prefixes() {
    let keyspace = OwnKeyspace::create("shell-counters");
    succeeds(
        &keyspace,
        "put old/1 a\nbegin\nadd n 5\nmin n 3\nput-ttl 3600 login a b\ncommit\ndelete-prefix old/\n",
    );
    assert_eq!(scan(&keyspace, &[]), "login\ta b\nn\t3\n");
    let refused = shell(
        &keyspace.cluster,
        keyspace.name,
        "begin\ndelete-range a z\nrollback\n",
    );
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot be part of a transaction"));
}

/// A blind write may overwrite only the commits of its first second, so the holder's later one is a conflict.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_outside_a_transaction_is_repeated_after_a_conflict() {
    let keyspace = OwnKeyspace::create("shell-conflict");
    let client = keyspace.connect().await;
    let holder = client.transactions().begin().await.unwrap();
    for key in ["a", "b", "c"] {
        holder.get_for_update(key).await.unwrap();
        holder.put(key, "held").unwrap();
    }
    let pd = keyspace.cluster.pd();
    let writers = [&["put", "a", "1"][..], &["delete", "b"], &["shell"]].map(|words| {
        let mut script = tempfile::tempfile().unwrap();
        script.write_all(b"put c 3\n").unwrap();
        script.rewind().unwrap();
        let mut command = Command::new(binary());
        command.args(["txn", "--pd", &pd, "--keyspace", keyspace.name]);
        command.args(words).stdin(script).spawn().unwrap()
    });
    let now_ms = async || client.timestamp().await.unwrap().physical_ms;
    let started_ms = now_ms().await;
    wait_for("the writers' first second is over", async || {
        (now_ms().await > started_ms + 2500).then_some(())
    })
    .await;
    holder.commit().await.unwrap();
    for mut writer in writers {
        assert!(writer.wait().unwrap().success());
    }
    let expected = [("a", "1"), ("c", "3")].map(|(key, value)| (key.into(), value.into()));
    assert_eq!(stored(&client.transactions()).await, expected);
}
