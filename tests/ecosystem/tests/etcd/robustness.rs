//! etcd's robustness traffic runs on three fronts while servers fail and the log's region splits. etcd's own model then
//! checks the history for linearizability, stale reads and the watch guarantees.
//!
//! The model's search grows with every write whose outcome is unknown. So a test consists of rounds, each of which has a
//! new keyspace and suffers every fault once. `SEED=n` repeats the faults of a run, but neither its traffic nor its timing.

use super::{CLUSTER, built};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use tempfile::NamedTempFile;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::random::Random;
use yadkv_test_kit::{Cluster, Process, assert_has, eventually, eventually_ok, seed};

/// The length of each round's outages in milliseconds: longer than a takeover or an election, about as long, and shorter.
const ROUNDS: [Range<u64>; 3] = [3500..6000, 1500..3500, 50..1500];
/// The number of revisions that every front must reach between two faults.
const PROGRESS: u64 = 150;
/// The farthest that a new region boundary lies beyond the end of the log, in rows.
const SPLIT_AHEAD_MAX: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Victim {
    LeadingFront,
    FollowingFront,
    /// The store that leads the region at the end of the log.
    TailStore,
    PdLeader,
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    Kill,
    Pause,
    Terminate,
}

const FAULTS: [(Harm, Victim); 9] = [
    (Harm::Kill, Victim::LeadingFront),
    (Harm::Pause, Victim::LeadingFront),
    (Harm::Terminate, Victim::LeadingFront),
    (Harm::Kill, Victim::FollowingFront),
    (Harm::Pause, Victim::FollowingFront),
    (Harm::Kill, Victim::TailStore),
    (Harm::Pause, Victim::TailStore),
    (Harm::Kill, Victim::PdLeader),
    (Harm::Pause, Victim::PdLeader),
];

#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn the_model_accepts_etcd_traffic_under_faults() {
    run_rounds("etcd");
}

#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn the_model_accepts_kubernetes_traffic_under_faults() {
    run_rounds("kubernetes");
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn the_model_refuses_spoiled_histories() {
    let cluster = CLUSTER.get();
    for kind in ["etcd", "kubernetes"] {
        for (plant, complaint) in [
            ("lost-event", "watch: Failure: broke Reliable"),
            ("wrong-revision", "linearization: Failure: illegal"),
        ] {
            let fronts = Fronts::start(&cluster, 3);
            let traffic = Traffic::start(&fronts, kind, plant);
            wait_for_progress(&fronts);
            assert_has(&traffic.validate().unwrap_err(), &[complaint]);
        }
    }
}

fn run_rounds(kind: &str) {
    println!("SEED={}", seed());
    let mut random = Random::new(seed());
    let mut cluster = Cluster::start(&[]);
    for outages in ROUNDS {
        let mut fronts = Fronts::start(&cluster, 3);
        let traffic = Traffic::start(&fronts, kind, "");
        wait_for_progress(&fronts);
        let mut faults = FAULTS.to_vec();
        while !faults.is_empty() {
            let (harm, victim) = faults.swap_remove(random.below(faults.len() as u64) as usize);
            let outage = random.millis(outages.start, outages.end);
            split_log(&cluster, &fronts.keyspace, &mut random);
            let process = find(victim, &mut cluster, &mut fronts);
            println!("{harm:?} {victim:?} ({}) for {outage:.1?}", process.name());
            match harm {
                Harm::Kill => process.kill(),
                Harm::Pause => process.signal(Signal::STOP),
                Harm::Terminate => {
                    process.signal(Signal::TERM);
                    assert!(process.wait(TIMEOUT), "the front does not stop cleanly");
                }
            }
            sleep(outage);
            match harm {
                Harm::Kill | Harm::Terminate => process.start(),
                Harm::Pause => process.signal(Signal::CONT),
            }
            wait_for_progress(&fronts);
            cluster.assert_no_crashes();
        }
        match traffic.validate() {
            Ok(summary) => print!("{summary}"),
            Err(complaint) => panic!("with SEED={}: {complaint}", seed()),
        }
        fronts.assert_no_crashes();
    }
}

/// Waits until the traffic has written more revisions, and every front has applied them.
fn wait_for_progress(fronts: &Fronts) {
    fronts.wait_until_healthy();
    let start = eventually_ok("a front reads", TIMEOUT, || fronts.revision(0));
    for index in 0..fronts.processes.len() {
        eventually_ok("the traffic advances on every front", TIMEOUT, || {
            let revision = fronts.revision(index)?;
            if revision < start + PROGRESS {
                return Err(format!(
                    "front {index} went from revision {start} to {revision}"
                ));
            }
            Ok(())
        });
    }
}

fn find<'a>(victim: Victim, cluster: &'a mut Cluster, fronts: &'a mut Fronts) -> &'a mut Process {
    match victim {
        Victim::LeadingFront => {
            let index = fronts.leader();
            &mut fronts.processes[index]
        }
        Victim::FollowingFront => {
            let index = fronts.follower();
            &mut fronts.processes[index]
        }
        Victim::TailStore => {
            let id = eventually("the end of the log has a leader", TIMEOUT, || {
                let key = row_prefix(last_position(cluster, &fronts.keyspace)?);
                let regions = cluster.rows(&[
                    "region",
                    "--keyspace",
                    &fronts.keyspace,
                    "--txn",
                    "--key",
                    &key,
                ])?;
                regions[0]["leader"]["store_id"]
                    .as_u64()
                    .filter(|id| *id != 0)
            });
            let index = (0..cluster.stores.len()).find(|index| cluster.store_id(*index) == id);
            &mut cluster.stores[index.unwrap()]
        }
        Victim::PdLeader => {
            let index = eventually("PD has a leader", TIMEOUT, || {
                let members = cluster.rows(&["member"])?;
                let leader = members.iter().find(|member| member["leader"] == true)?;
                let url = leader["client_urls"][0].as_str()?;
                cluster
                    .pds
                    .iter()
                    .position(|pd| url.ends_with(pd.address()))
            });
            &mut cluster.pds[index]
        }
    }
}

/// Splits the log's region at its last row and a little beyond, so that a later batch has to cross a boundary.
fn split_log(cluster: &Cluster, keyspace: &str, random: &mut Random) {
    let ahead = random.between(1, SPLIT_AHEAD_MAX);
    for distance in [0, ahead] {
        eventually("the log's region splits", TIMEOUT, || {
            let key = row_prefix(last_position(cluster, keyspace)? + distance);
            cluster.rows(&["region", "split", "--keyspace", keyspace, "--txn", &key])
        });
    }
}

/// Returns the position of the log's last row, which is the first eight bytes of its key.
fn last_position(cluster: &Cluster, keyspace: &str) -> Option<u64> {
    let scan = format!("txn scan --keyspace {keyspace} --reverse --limit 1 --keys-only");
    let key = unescape(cluster.command(&scan).ok()?.trim_end());
    Some(u64::from_be_bytes(*key.first_chunk()?))
}

/// Returns the start of the rows' keys at a position, escaped for the command line.
fn row_prefix(position: u64) -> String {
    position
        .to_be_bytes()
        .map(|byte| format!("\\x{byte:02x}"))
        .concat()
}

/// Reverses the escapes with which the CLI prints keys.
fn unescape(text: &str) -> Vec<u8> {
    let mut rest = text.bytes();
    let mut key = Vec::new();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            key.push(byte);
            continue;
        }
        key.push(match rest.next().unwrap() {
            b't' => b'\t',
            b'n' => b'\n',
            b'r' => b'\r',
            b'x' => {
                let digits: String = rest.by_ref().take(2).map(char::from).collect();
                u8::from_str_radix(&digits, 16).unwrap()
            }
            other => other,
        });
    }
    key
}

/// The running program `tests/ecosystem/etcd/suites/robust`.
struct Traffic {
    child: Child,
    output: BufReader<ChildStdout>,
    errors: NamedTempFile,
}

impl Traffic {
    /// Starts a kind of traffic. Unless `plant` is empty, it names a fault with which to spoil the history.
    fn start(fronts: &Fronts, kind: &str, plant: &str) -> Self {
        let errors = NamedTempFile::new().unwrap();
        let mut child = Command::new(built("bin/robust"))
            .args([&fronts.urls(), kind])
            .env("PLANT", plant)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors.reopen().unwrap())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut traffic = Self {
            child,
            output,
            errors,
        };
        let mut line = String::new();
        traffic.output.read_line(&mut line).unwrap();
        assert_eq!(line, "started\n", "{}", traffic.errors());
        traffic
    }

    /// Stops the traffic, and returns the model's summary or its complaint.
    fn validate(mut self) -> Result<String, String> {
        drop(self.child.stdin.take());
        let mut output = String::new();
        self.output.read_to_string(&mut output).unwrap();
        if self.child.wait().unwrap().success() {
            Ok(output)
        } else {
            Err(output + &self.errors())
        }
    }

    fn errors(&self) -> String {
        std::fs::read_to_string(self.errors.path()).unwrap()
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}
