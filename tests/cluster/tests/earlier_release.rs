//! Data directories of earlier releases, kept in `data/`, open with all their contents.
//!
//! - `format-1.tar.gz` was written by commit `bb7802f`, before there were transactions, and stopped with Ctrl-C.
//! - `format-2.tar.gz` was written by commit `7f13a8e` and ended with SIGKILL. Its last writes are only in the Raft log, and a
//!   committed transaction still has locks on about 1,460 secondary keys.
//!
//! Both come from `yadkv playground --data-dir D --port-base 27379`. Their servers first try each other at these ports, so the tests
//! need them free and run one at a time.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tempfile::TempDir;
use yadkv_test_kit::watch::assert_watches_work;
use yadkv_test_kit::{Cluster, Process, binary, eventually};

const PD: &str = "127.0.0.1:27379,127.0.0.1:27381,127.0.0.1:27383";

/// Held by the test that uses the ports.
static PORTS: Mutex<()> = Mutex::new(());

struct Playground(Child);

impl Drop for Playground {
    fn drop(&mut self) {
        let id = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(id, rustix::process::Signal::INT).unwrap();
        self.0.wait().unwrap();
    }
}

fn yadkv(arguments: &[&str]) -> String {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts this release on a directory and waits until it serves.
fn start(folder: &Path) -> Playground {
    let mut command = Command::new(binary());
    command.args(["playground", "--port-base", "27379", "--data-dir"]);
    let mut child = command.arg(folder).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let playground = Playground(child);
    let mut lines = output.lines().map_while(Result::ok);
    let logs = || {
        let entries = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let logs = entries.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
        logs.map(|path| fs::read_to_string(path).unwrap())
            .collect::<String>()
    };
    assert!(lines.any(|line| line.starts_with("ready")), "{}", logs());
    playground
}

fn unpack(name: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("data")
        .join(name);
    let mut unpack = Command::new("tar");
    unpack.arg("-xzSf").arg(packed).arg("-C").arg(folder.path());
    assert!(unpack.status().unwrap().success());
    folder
}

/// Returns the number of lines that `txn scan` prints and the start of their SHA-256.
fn scanned(pd: &str, flags: &[&str]) -> String {
    let pairs = yadkv(&[&["txn", "--pd", pd], flags, &["scan"]].concat());
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(pairs.as_bytes()).unwrap();
    let sum = Command::new("sha256sum").arg(file.path()).output().unwrap();
    let sum = String::from_utf8(sum.stdout).unwrap();
    format!("{} {}", pairs.lines().count(), &sum[..16])
}

/// The [`contents`] of `format-2.tar.gz`.
const FORMAT_2: [&str; 5] = [
    "4bd9289acf2c02d1\t3002\t85922\n",
    "367004d63d6009a6\t1\t9\n",
    "5000 03a47bc46c220dfc",
    "500 e36ad88562f732c8",
    "1 62af40d7a67f4a6f",
];

fn contents(pd: &str, keyspace: &str) -> [String; 5] {
    [
        yadkv(&["raw", "--pd", pd, "checksum"]),
        yadkv(&["raw", "--pd", pd, "--keyspace", keyspace, "checksum"]),
        scanned(pd, &[]),
        scanned(pd, &["--api", "v1"]),
        scanned(pd, &["--keyspace", keyspace]),
    ]
}

#[test]
fn killed_cluster_with_transactions_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = unpack("format-2.tar.gz");
    let first = start(folder.path());
    assert_eq!(contents(PD, "shop"), FORMAT_2);
    assert!(yadkv(&["ctl", "--pd", PD, "rule"]).contains("near"));
    yadkv(&["txn", "--pd", PD, "put", "new", "1"]);
    // The second start reads segments of both journal formats.
    drop(first);
    let _second = start(folder.path());
    assert_eq!(yadkv(&["txn", "--pd", PD, "get", "new"]), "1\n");
    yadkv(&["txn", "--pd", PD, "delete", "new"]);
    assert_eq!(contents(PD, "shop"), FORMAT_2);
}

#[test]
fn a_store_of_the_killed_cluster_is_dumped_with_its_committed_locks() {
    let (folder, target) = (unpack("format-2.tar.gz"), Cluster::start(&[]));
    let [store, dump] =
        ["store-0", "dump"].map(|name| folder.path().join(name).display().to_string());
    yadkv(&["store", "dump", "--data-dir", &store, "--to", &dump]);
    yadkv(&[
        "restore",
        "--pd",
        &target.pd(),
        "--local",
        "--from",
        &dump,
        "--replace",
    ]);
    // That release kept the keyspaces' names only in PD.
    assert_eq!(contents(&target.pd(), "recovered-1"), FORMAT_2);
}

#[test]
fn the_killed_cluster_moves_to_new_addresses_with_or_without_its_pd() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    for has_pd in [true, false] {
        let (folder, mut cluster) = (unpack("format-2.tar.gz"), Cluster::start(&[]));
        cluster.servers().into_iter().for_each(Process::kill);
        for server in cluster.servers() {
            fs::remove_dir_all(server.data()).unwrap();
            if has_pd || server.name().starts_with("store") {
                fs::rename(folder.path().join(server.name()), server.data()).unwrap();
                server.start();
            }
        }
        if !has_pd {
            let (stores, pd) = (
                Vec::from_iter(cluster.stores.iter().map(Process::address)).join(","),
                &mut cluster.pds[0],
            );
            let command = format!(
                "pd --addr {} --data-dir {} --recover --stores {stores}",
                pd.address(),
                pd.data().display()
            );
            pd.set_command(command.split(' ').map(String::from).collect());
            pd.start();
        }
        eventually("all replicas respond", Duration::from_secs(120), || {
            cluster.rows(&["region", "check"])
        });
        assert_eq!(
            contents(&cluster.pd(), if has_pd { "shop" } else { "recovered-1" }),
            FORMAT_2
        );
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(assert_watches_work(&cluster));
    }
}

#[test]
fn data_of_release_0_1_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = unpack("format-1.tar.gz");
    let sums = |pd: &str| {
        let sum = |api| yadkv(&["raw", "--pd", pd, "--api", api, "checksum"]);
        [sum("v2"), sum("v1")]
    };
    let written = [
        "56b1c91b63cfca39\t5002\t143919\n",
        "bed200f083835fbe\t5000\t108890\n",
    ];
    let first = start(folder.path());
    assert_eq!(sums(PD), written);
    // Transactions work on data from before they existed.
    yadkv(&["txn", "--pd", PD, "put", "new", "1"]);
    drop(first);
    let _second = start(folder.path());
    assert_eq!(sums(PD), written);
    assert_eq!(yadkv(&["txn", "--pd", PD, "get", "new"]), "1\n");
}
