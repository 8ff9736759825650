//! etcdctl and the JSON gateway print what they print with etcd 3.7.
//!
//! The [transcripts](super::transcript) in `tests/ecosystem/etcd/recordings` are replayed on a follower among three
//! fronts. Their output never comes from a front. This command records it again from three members of etcd:
//!
//! ```sh
//! make setup-long
//! UPDATE_GOLDENFILES=1 cargo test --workspace --test ecosystem -- --include-ignored etcd::recordings
//! ```

use super::transcript::{self, Shell, Step, format_output};
use super::{CLUSTER, built};
use crate::support::daemon::Daemon;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{eventually, free_addresses, http, repository, tools};

const MEMBERS: usize = 3;

/// The JSON fields whose values also differ between two clusters of etcd. Their presence and type are still compared.
const MASKED_FIELDS: &[&str] = &[
    "cluster_id",
    "member_id",
    "leader",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "took",
];
/// The same for the elements of a member list.
const MASKED_MEMBER_FIELDS: &[&str] = &["ID", "name", "peerURLs"];

#[test]
fn the_gateway_responds_like_etcd() {
    check("gateway", None);
}

#[test]
fn etcdctl_3_4_prints_what_it_prints_with_etcd() {
    let etcdctl = PathBuf::from(tools::command("etcdctl-3.4").get_program());
    check("etcdctl", Some(&etcdctl));
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn etcdctl_3_7_prints_what_it_prints_with_etcd() {
    let etcdctl = built("bin/etcdctl");
    // Both versions must print the same for the first transcript, so only the older one records it.
    if !is_recording() {
        check("etcdctl", Some(&etcdctl));
    }
    check("etcdctl-3.7", Some(&etcdctl));
}

fn is_recording() -> bool {
    std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1")
}

fn check(name: &str, etcdctl: Option<&Path>) {
    let file = repository(&format!("tests/ecosystem/etcd/recordings/{name}.txt"));
    let recorded = transcript::parse(&fs::read_to_string(&file).unwrap());
    if is_recording() {
        let etcd = Etcd::start();
        let steps = replay(&recorded, &etcd.urls, etcdctl);
        let format_step = |step: &Step| format!("{}\n{}", step.line, format_output(&step.output));
        fs::write(file, String::from_iter(steps.iter().map(format_step))).unwrap();
        return;
    }

    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, MEMBERS);
    let mut urls: Vec<_> = (0..MEMBERS).map(|index| fronts.url(index)).collect();
    urls.swap(0, fronts.follower());
    let replayed = replay(&recorded, &urls, etcdctl);
    fronts.assert_no_crashes();
    let mut differences = String::new();
    for (expected, actual) in recorded.iter().zip(&replayed) {
        if expected != actual {
            differences += &format!(
                "\n{}\netcd:\n{}the front:\n{}",
                expected.line,
                format_output(&expected.output),
                format_output(&actual.output)
            );
        }
    }
    assert!(differences.is_empty(), "{name}.txt differs:{differences}");
}

/// Runs the steps against the first of the members' URLs, and returns them with their masked output.
fn replay(steps: &[Step], urls: &[String], etcdctl: Option<&Path>) -> Vec<Step> {
    let mut environment = vec![("URL", urls[0].clone())];
    environment.extend(etcdctl.map(|path| ("CLIENT", path.display().to_string())));
    let mut shell = Shell::new(environment);
    let replay_step = |step: &Step| Step {
        line: step.line.clone(),
        output: shell
            .run(&step.line)
            .iter()
            .map(|line| mask(line, urls))
            .collect(),
    };
    steps.iter().map(replay_step).collect()
}

/// Removes from a line of output what may differ between two correct servers, including the order of JSON fields.
fn mask(line: &str, urls: &[String]) -> String {
    let mut line = line.trim_end().to_owned();
    for url in urls {
        line = line.replace(url, "URL");
    }
    match serde_json::from_str(&line) {
        Ok(mut json @ (Value::Object(_) | Value::Array(_))) => {
            mask_fields(&mut json, MASKED_FIELDS);
            json.sort_all_objects();
            json.to_string()
        }
        _ => line,
    }
}

fn mask_fields(json: &mut Value, masked: &[&str]) {
    match json {
        Value::Array(elements) => {
            for element in elements {
                mask_fields(element, masked);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if masked.contains(&name.as_str()) {
                    erase(value);
                } else if name == "members" {
                    mask_fields(value, MASKED_MEMBER_FIELDS);
                } else {
                    mask_fields(value, masked);
                }
            }
        }
        _ => {}
    }
}

fn erase(value: &mut Value) {
    match value {
        Value::Number(_) => *value = 0.into(),
        Value::String(_) => *value = "*".into(),
        Value::Array(elements) => elements.iter_mut().for_each(erase),
        // The response to a campaign has an object called `leader`, which is no member's id.
        _ => {}
    }
}

/// An empty cluster of the real etcd.
struct Etcd {
    urls: Vec<String>,
    _members: Vec<Daemon>,
    _folder: TempDir,
}

impl Etcd {
    fn start() -> Self {
        let folder = TempDir::new().unwrap();
        let clients = free_addresses(MEMBERS);
        let peers = free_addresses(MEMBERS);
        let initial: Vec<_> = (0..MEMBERS)
            .map(|index| format!("m{index}=http://{}", peers[index]))
            .collect();
        let start_member = |index: usize| {
            let mut etcd = Command::new(built("bin/etcd"));
            etcd.current_dir(folder.path()).args([
                format!("--name=m{index}"),
                format!("--listen-client-urls=http://{}", clients[index]),
                format!("--advertise-client-urls=http://{}", clients[index]),
                format!("--listen-peer-urls=http://{}", peers[index]),
                format!("--initial-advertise-peer-urls=http://{}", peers[index]),
                format!("--initial-cluster={}", initial.join(",")),
            ]);
            Daemon::start(&mut etcd, folder.path().join(format!("m{index}.log")))
        };
        let members = (0..MEMBERS).map(start_member).collect();
        for address in &clients {
            // The first leader sets the storage version a moment after it has begun to serve.
            eventually("etcd knows its version", TIMEOUT, || {
                let (_, versions) = http::page(address, "/version").ok()?;
                versions.contains(r#""storage":"3.7"#).then_some(())
            });
        }
        Self {
            urls: clients
                .iter()
                .map(|address| format!("http://{address}"))
                .collect(),
            _members: members,
            _folder: folder,
        }
    }
}
