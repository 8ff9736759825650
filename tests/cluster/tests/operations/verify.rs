//! `yadkv verify` passes while servers fail, and fails if the data changes behind its back.

use crate::operations::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::{Cluster, Setup, binary, eventually, eventually_ok, outcome};

const SCRATCH: &str = "--keyspace yadkv-verify";
const WORKLOADS: [&str; 7] = [
    "bank",
    "raw-read",
    "raw-watch",
    "register",
    "txn-read",
    "txn-watch",
    "write-skew",
];
const SHORTCUTS: [&str; 4] = ["gap", "row_cache", "latest_version", "planned_read"];
/// The least time for which the workloads run against stores that pause.
const RACE_TIME: Duration = Duration::from_secs(20);

/// A run that lasts until the test interrupts it.
struct Run {
    child: Option<Child>,
    /// The number in the prefixes of its keys.
    id: String,
}

impl Run {
    fn start(cluster: &Cluster) -> Self {
        let mut command = Command::new(binary());
        command.args(["verify", "--json", "--seconds=600", "--pd", &cluster.pd()]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut run = Self {
            child: Some(command.spawn().unwrap()),
            id: String::new(),
        };
        // Without a buffer, the later lines stay in the pipe.
        let notices =
            BufReader::with_capacity(1, run.child.as_mut().unwrap().stderr.as_mut().unwrap());
        let id = notices.lines().map(Result::unwrap).find_map(|line| {
            eprintln!("{line}");
            let (_, prefix) = line.split_once("keys under */")?;
            Some(prefix.trim_end_matches('/').to_owned())
        });
        run.id = id.expect("the run starts");
        run.wait_for_transfers(cluster);
        run
    }

    fn wait_for_transfers(&mut self, cluster: &Cluster) {
        let counter = format!("3/{}/teller3", self.id);
        let mut count = || {
            self.assert_running();
            let (_, count) = bank_keys(cluster)
                .into_iter()
                .find(|(key, _)| *key == counter)?;
            Some(count.parse::<u64>().unwrap())
        };
        let first = eventually("the accounts exist", WAIT, &mut count);
        eventually("transfers commit", WAIT, || {
            count().filter(|count| *count >= first + 10)
        });
    }

    fn assert_running(&mut self) {
        let status = self.child.as_mut().unwrap().try_wait().unwrap();
        assert_eq!(status, None, "the run has ended early");
    }

    /// Interrupts the run, and asserts that every workload has kept its guarantees.
    fn assert_kept(self) {
        kill_process(Pid::from_child(self.child.as_ref().unwrap()), Signal::INT).unwrap();
        let (rows, error) = self.finish();
        assert!(
            error.is_none() && rows.values().all(|row| row["result"] == "kept"),
            "{rows:#?} {error:?}"
        );
        assert_eq!(Vec::from_iter(rows.keys()), WORKLOADS);
    }

    /// Returns the row of each workload, and the error message.
    fn finish(mut self) -> (BTreeMap<String, Value>, Option<String>) {
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        let rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let named = |row: Value| (row["workload"].as_str().unwrap().to_owned(), row);
        let rows = rows.map(Result::unwrap).map(named);
        (rows.collect(), outcome(&output).err())
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            eprintln!("--- verify\n{:?}", child.wait_with_output().unwrap());
        }
    }
}

/// Returns the keys and values of a mode in the scratch keyspace, as selected by some flags.
fn scan(cluster: &Cluster, mode: &str, flags: &str) -> Vec<(String, String)> {
    let command = format!("{mode} {SCRATCH} scan {flags}");
    let text = eventually_ok(&command, WAIT, || cluster.command(command.trim_end()));
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the transactional keys of the last partition, which has only those of the bank and the rota.
fn bank_keys(cluster: &Cluster) -> Vec<(String, String)> {
    scan(cluster, "txn", "--prefix 3/")
}

#[test]
fn every_shortcut_is_used_and_changes_no_result() {
    let cluster = Cluster::start_with(Setup {
        settings: &["store.memory=64MiB"],
        pauses: true,
        ..Setup::default()
    });
    let uses = |shortcut| {
        let series = format!("yadkv_store_shortcuts_total{{shortcut=\"{shortcut}\"}}");
        cluster.metric(&series).unwrap_or(0.0)
    };
    let began = Instant::now();
    let mut run = Run::start(&cluster);
    // Only the uses from here on count, so that they are those of the workloads.
    let before = SHORTCUTS.map(uses);
    eventually("the races have had their time", RACE_TIME + WAIT, || {
        run.assert_running();
        (began.elapsed() >= RACE_TIME).then_some(())
    });
    // A loaded machine may need longer for the first flush.
    for (shortcut, before) in SHORTCUTS.into_iter().zip(before) {
        eventually(
            &format!("the stores use the shortcut {shortcut}"),
            WAIT,
            || {
                run.assert_running();
                (uses(shortcut) > before).then_some(())
            },
        );
        println!("{shortcut}: {} uses", uses(shortcut) - before);
    }
    run.assert_kept();
    cluster.assert_no_crashes();
}

#[test]
fn the_guarantees_hold_while_servers_fail() {
    let mut cluster = Cluster::start_with_proxies(&[]);
    let mut run = Run::start(&cluster);
    cluster
        .command(&format!("raw {SCRATCH} put mine 1"))
        .unwrap();
    cluster.stores[0].kill();
    cluster.pds[0].kill();
    run.wait_for_transfers(&cluster);
    cluster.stores[0].start();
    cluster.pds[0].start();
    let network = cluster.network.as_ref().unwrap();
    network.partition("store-1", "store-0");
    network.partition("store-1", "store-2");
    run.wait_for_transfers(&cluster);
    network.heal();
    run.assert_kept();
    assert_eq!(scan(&cluster, "txn", ""), []);
    assert_eq!(scan(&cluster, "raw", ""), [("mine".into(), "1".into())]);
}

#[test]
fn a_changed_account_and_a_changed_register_are_violations() {
    let cluster = Cluster::start(&[]);
    let run = Run::start(&cluster);
    let (account, _) = bank_keys(&cluster)
        .into_iter()
        .find(|(key, _)| key.contains("account"))
        .unwrap();
    eventually("the account changes", WAIT, || {
        cluster
            .command(&format!("txn {SCRATCH} put {account} 9000"))
            .ok()
    });
    let (rows, error) = run.finish();
    assert_has(
        rows["bank"]["violation"].as_str().unwrap(),
        &["instead of 3200"],
    );
    assert_has(&error.unwrap(), &["broken a guarantee"]);

    // The keys of that run were kept, and the next one starts with none of its own.
    let run = Run::start(&cluster);
    let id = &run.id;
    assert!(bank_keys(&cluster).iter().any(|(key, _)| *key == account));
    let used = scan(&cluster, "raw", &format!("--prefix 0/{id}/register")).len();
    // A register that is yet to be used starts with a value that no call has written.
    let file = cluster.folder.path().join("registers");
    std::fs::write(
        &file,
        String::from_iter(
            (used..used + 5000).map(|number| format!("0/{id}/register{number}\tforeign\n")),
        ),
    )
    .unwrap();
    cluster
        .command(&format!("raw {SCRATCH} import {}", file.display()))
        .unwrap();
    let (rows, error) = run.finish();
    assert_has(
        rows["register"]["violation"].as_str().unwrap(),
        &["foreign"],
    );
    assert!(error.is_some());
}

#[test]
fn a_key_that_no_client_has_written_is_a_violation_of_the_reads() {
    let cluster = Cluster::start(&[]);
    let run = Run::start(&cluster);

    let key = format!("0/{}/model/row0001-foreign", run.id);
    eventually_ok("the key is written", WAIT, || {
        cluster.command(&format!("txn {SCRATCH} put {key} 1"))
    });
    let (rows, error) = run.finish();
    // The final checks of both workloads read the key, whichever has found it first.
    for workload in ["txn-read", "txn-watch"] {
        let violation = rows[workload]["violation"].as_str().unwrap();
        let found = format!("at key \"{key}\", but the commits give nothing");
        assert_has(violation, &["at timestamp", &found]);
    }
    assert_has(&error.unwrap(), &["broken a guarantee"]);
}

#[test]
fn snapshot_isolation_fails_the_write_skew_workload() {
    let cluster = Cluster::start(&[]);
    let error = cluster.command("verify --isolation snapshot --seconds 120");
    assert_has(&error.unwrap_err(), &["has allowed write skew"]);
    assert_eq!(scan(&cluster, "txn", ""), []);
}
