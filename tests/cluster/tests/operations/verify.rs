//! `yadkv verify` passes while servers fail, and fails if the data changes behind its back.

use crate::operations::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::{Child, Command, Stdio};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::{Cluster, binary, eventually, outcome};

const SCRATCH: &str = "--keyspace yadkv-verify";

/// A run that lasts until the test interrupts it.
struct Run(Option<Child>);

impl Run {
    fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        let mut command = Command::new(binary());
        command.args(["verify", "--json", "--seconds=600", "--pd", &cluster.pd()]);
        command.args(flags);
        let mut run = Self(Some(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        ));
        run.wait_for_transfers(cluster);
        run
    }

    fn wait_for_transfers(&mut self, cluster: &Cluster) {
        let child = self.0.as_mut().unwrap();
        let mut count = || {
            assert_eq!(child.try_wait().unwrap(), None, "the run has ended early");
            let counters = scan(cluster, "txn")?
                .into_iter()
                .filter(|(key, _)| key.contains("teller"));
            Some(
                counters
                    .map(|(_, value)| value.parse::<u64>().unwrap())
                    .sum::<u64>(),
            )
        };
        let first = eventually("the accounts are readable", WAIT, &mut count);
        eventually("transfers commit", WAIT, || {
            count().filter(|count| *count >= first + 50)
        });
    }

    fn interrupt(&self) {
        kill_process(Pid::from_child(self.0.as_ref().unwrap()), Signal::INT).unwrap();
    }

    /// Returns the rows of the workloads, and the error message.
    fn finish<const ROWS: usize>(mut self) -> ([Value; ROWS], Option<String>) {
        let output = self.0.take().unwrap().wait_with_output().unwrap();
        let rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let rows = Vec::from_iter(rows.map(Result::unwrap)).try_into();
        (
            rows.unwrap_or_else(|_| panic!("{output:?}")),
            outcome(&output).err(),
        )
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            child.kill().unwrap();
            eprintln!("--- verify\n{:?}", child.wait_with_output().unwrap());
        }
    }
}

/// Returns the keys and values of a mode in the scratch keyspace.
fn scan(cluster: &Cluster, mode: &str) -> Option<Vec<(String, String)>> {
    let text = cluster.command(&format!("{mode} {SCRATCH} scan")).ok()?;
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    Some(
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
    )
}

#[test]
fn the_guarantees_hold_while_servers_fail() {
    let mut cluster = Cluster::start_with_proxies(&[]);
    let mut run = Run::start(&cluster, &["--isolation", "serializable"]);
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
    run.interrupt();

    let (rows, error) = run.finish::<3>();
    assert!(
        error.is_none() && rows.iter().all(|row| row["result"] == "kept"),
        "{rows:?} {error:?}"
    );
    assert_eq!(scan(&cluster, "txn").unwrap(), []);
    assert_eq!(
        scan(&cluster, "raw").unwrap(),
        [("mine".into(), "1".into())]
    );
}

#[test]
fn a_changed_account_and_a_changed_register_are_violations() {
    let cluster = Cluster::start(&[]);
    let run = Run::start(&cluster, &[]);
    let (account, _) = scan(&cluster, "txn")
        .unwrap()
        .into_iter()
        .find(|(key, _)| key.contains("account"))
        .unwrap();
    eventually("the account changes", WAIT, || {
        cluster
            .command(&format!("txn {SCRATCH} put {account} 9000"))
            .ok()
    });
    let ([_, bank], error) = run.finish();
    assert_has(bank["violation"].as_str().unwrap(), &["instead of 3200"]);
    assert_has(&error.unwrap(), &["broken a guarantee"]);

    // The keys of that run were kept, and the next one starts with none of its own.
    let old = account.split('/').nth(1).unwrap();
    let run = Run::start(&cluster, &[]);
    let keys = scan(&cluster, "txn").unwrap();
    let id = keys
        .iter()
        .filter_map(|(key, _)| key.split('/').nth(1))
        .find(|id| *id != old)
        .unwrap();
    let used = scan(&cluster, "raw")
        .unwrap()
        .iter()
        .filter(|(key, _)| key.starts_with(&format!("0/{id}/")))
        .count();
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
    let ([register, _], error) = run.finish();
    assert_has(register["violation"].as_str().unwrap(), &["foreign"]);
    assert!(error.is_some());
}

#[test]
fn snapshot_isolation_fails_the_write_skew_workload() {
    let cluster = Cluster::start(&[]);
    let error = cluster.command("verify --isolation snapshot --seconds 120");
    assert_has(&error.unwrap_err(), &["has allowed write skew"]);
    assert_eq!(scan(&cluster, "txn").unwrap(), []);
}
