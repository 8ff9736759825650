//! Uses strace to verify that no write is acknowledged before a quorum has synced its Raft log.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::{Cluster, eventually};

const WRITES: usize = 20;

/// A time interval in seconds since the Unix epoch.
type Span = Range<f64>;

/// An strace process that records one store's syncs.
struct Tracer {
    strace: Child,
    output: PathBuf,
}

impl Tracer {
    fn start(pid: u32, output: PathBuf, more: &[&str]) -> Self {
        let strace = Command::new("strace")
            .args(["-f", "-ttt", "-T", "-e", "trace=fdatasync,fsync"])
            .args(more)
            .args(["-o", output.to_str().unwrap(), "-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("strace is installed");
        eventually("strace attaches", Duration::from_secs(10), || {
            output.exists().then_some(())
        });
        Self { strace, output }
    }

    /// Returns the syncs that have succeeded so far.
    fn syncs(&self) -> Vec<Span> {
        let span = |line: &str| {
            let at: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
            let (_, took) = line.split_once("= 0 ")?.1.rsplit_once('<')?;
            let took: f64 = took.strip_suffix('>')?.parse().ok()?;
            // A "resumed" line has the time at which the call returned; any other has the time at
            // which it started.
            Some(if line.contains("resumed") {
                at - took..at
            } else {
                at..at + took
            })
        };
        let trace = fs::read_to_string(&self.output).unwrap();
        trace.lines().filter_map(span).collect()
    }

    /// Returns whether three syncs overlapped. Two can overlap merely because the store is creating
    /// another file.
    fn saw_overlap(&self) -> bool {
        let syncs = self.syncs();
        let at = |time: f64| syncs.iter().filter(|sync| sync.contains(&time)).count();
        syncs.iter().any(|sync| at(sync.start) >= 3)
    }

    fn end(mut self) -> Vec<Span> {
        let detached = Command::new("kill")
            .args(["-INT", &self.strace.id().to_string()])
            .status();
        assert!(detached.unwrap().success());
        self.strace.wait().unwrap();
        self.syncs()
    }
}

fn now() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs_f64()
}

async fn put(raw: RawClient) -> Span {
    let started = now();
    raw.put("key", "value").await.unwrap();
    started..now()
}

/// Connects a client and attaches strace, with `more` arguments, to all threads of every store.
async fn trace(cluster: &Cluster, more: &[&str]) -> (RawClient, Vec<Tracer>) {
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    put(raw.clone()).await;
    let pids = cluster.stores.iter().map(|store| store.id().unwrap());
    let output = |pid| cluster.folder.path().join(format!("trace-{pid}"));
    let tracers = pids.map(|pid| Tracer::start(pid, output(pid), more));
    let tracers: Vec<_> = tracers.collect();
    for probe in 0.. {
        assert!(probe < 2000, "no syncs are seen");
        put(raw.clone()).await;
        if tracers.iter().all(|tracer| !tracer.syncs().is_empty()) {
            break;
        }
    }
    (raw, tracers)
}

/// Only a sync that lies between a write's request and its response counts for that write.
fn assert_a_majority_synced(writes: &[Span], tracers: Vec<Tracer>) {
    let traces: Vec<_> = tracers.into_iter().map(Tracer::end).collect();
    for (number, write) in writes.iter().enumerate() {
        let within = |sync: &Span| write.start <= sync.start && sync.end <= write.end;
        let synced = traces.iter().filter(|syncs| syncs.iter().any(within));
        let stores = synced.count();
        assert!(
            stores >= 2,
            "write {number} was acknowledged with {stores} stores synced"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_syncs_before_each_acknowledgement() {
    let cluster = Cluster::start(&[]);
    let (raw, tracers) = trace(&cluster, &[]).await;
    let mut writes = Vec::new();
    for _ in 0..WRITES {
        writes.push(put(raw.clone()).await);
    }
    assert_a_majority_synced(&writes, tracers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_syncs_first_even_if_syncs_overlap() {
    let cluster = Cluster::start(&[]);
    let (raw, tracers) = trace(&cluster, &["-e", "inject=fdatasync:delay_enter=20ms"]).await;
    let mut writes = Vec::new();
    while writes.len() < 10 * WRITES || !tracers.iter().all(Tracer::saw_overlap) {
        assert!(writes.len() < 100 * WRITES, "syncs never overlapped");
        let mut puts = JoinSet::new();
        for _ in 0..WRITES {
            puts.spawn(put(raw.clone()));
            // Stagger the writes, because simultaneous ones would share a single sync.
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        writes.extend(puts.join_all().await);
    }
    assert_a_majority_synced(&writes, tracers);
}
