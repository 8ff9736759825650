//! Replays transactional commands that were recorded against TiKV, and compares the responses.
//!
//! `README.md` describes the recordings. A script is followed up to its first differing response.
//! Every class of difference must be listed in `differences.txt`, under a cause that the user
//! documentation explains.
//!
//! `SCRIPTS=11-13,11-14 cargo test -p yadkv-storage-core tikv_responses:: -- --nocapture`
//! prints those scripts.

mod request;
mod response;
mod symbols;

use crate::harness::Cluster;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use symbols::Symbols;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::ApiVersion;

const DIFFERENCES: &str = include_str!("differences.txt");
const DOCUMENTATION: &str = include_str!("../../../../docs/develop/tikv-differences.md");
/// More ticks than the longest lock wait takes.
const TICKS_MAX: usize = 20;

fn scripts() -> Vec<Value> {
    let compressed = &include_bytes!("scripts.jsonl.zst")[..];
    let mut decoder = ruzstd::decoding::StreamingDecoder::new(compressed).unwrap();
    let mut text = String::new();
    decoder.read_to_string(&mut text).unwrap();
    let parse = |line| serde_json::from_str(line).unwrap();
    text.lines().map(parse).collect()
}

fn call(cluster: &mut Cluster, leader: u64, request: StoreRequest) -> StoreResponse {
    let pending = cluster.call(leader, request);
    for _ in 0..TICKS_MAX {
        if let Some(response) = pending.take() {
            return response;
        }
        cluster.tick();
    }
    panic!("the request got no response");
}

/// Returns the class of the script's first difference, if it has one.
fn replay(script: &Value, verbose: bool) -> Option<String> {
    let mut cluster = Cluster::new(&[""]);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    cluster.tick();
    let leader = cluster.leader(1).unwrap();
    let context = cluster.context(leader, b"", ApiVersion::V2);
    // Later than the timestamp with which the leader syncs `max_ts`, however long the script waits.
    let mut symbols = Symbols::new(cluster.now.wall_ms + 1_000_000);
    for step in script["steps"].as_array().unwrap() {
        if verbose {
            eprintln!("{step}");
        }
        let Some(command) = step["cmd"].as_str() else {
            symbols.define(step);
            continue;
        };
        let request = request::build(command, &step["req"], &context, &symbols);
        let response = call(&mut cluster, leader, request.clone());
        symbols.note_result(&step["n"], response::timestamp(&response));
        let observed = response::normalize(&request, &response, &symbols);
        if observed != step["resp"] {
            if verbose {
                eprintln!("yadkv responded {observed}");
            }
            return Some(classify(command, &step["resp"], &observed));
        }
    }
    None
}

/// Names a difference by the command, both kinds of response and, if those are equal, the differing
/// fields.
fn classify(command: &str, expected: &Value, observed: &Value) -> String {
    let [tikv, ours] = [expected, observed].map(|response| response["kind"].as_str().unwrap());
    let mut class = format!("{command}: {tikv} -> {ours}");
    if tikv == ours {
        let mut fields = BTreeSet::new();
        differing_fields("", expected, observed, &mut fields);
        class += &format!(" [{}]", Vec::from_iter(fields).join(" "));
    }
    class
}

fn differing_fields(path: &str, left: &Value, right: &Value, found: &mut BTreeSet<String>) {
    match (left, right) {
        _ if left == right => {}
        (Value::Object(one), Value::Object(other)) => {
            for name in one.keys().chain(other.keys()) {
                differing_fields(&format!("{path}.{name}"), &left[name], &right[name], found);
            }
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            for (left, right) in one.iter().zip(other) {
                differing_fields(path, left, right, found);
            }
        }
        _ => drop(found.insert(path[1..].to_owned())),
    }
}

/// The number of scripts in each class of `differences.txt`.
fn deliberate() -> BTreeMap<String, usize> {
    let rows = DIFFERENCES.lines().filter(|line| line.starts_with(' '));
    let row = |line: &str| {
        let (count, class) = line.trim().split_once(' ').unwrap();
        (class.to_owned(), count.parse().unwrap())
    };
    let mut classes = BTreeMap::new();
    for (class, count) in rows.map(row) {
        let count: usize = count;
        *classes.entry(class).or_default() += count;
    }
    classes
}

#[test]
fn responses_equal_tikvs_except_for_the_listed_differences() {
    let scripts = scripts();
    let shown = std::env::var("SCRIPTS").unwrap_or_default();
    let mut differing: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for script in &scripts {
        let id = script["id"].as_str().unwrap();
        if let Some(class) = replay(script, shown.split(',').any(|one| one == id)) {
            differing.entry(class).or_default().push(id);
        }
    }
    for (class, ids) in &differing {
        eprintln!("{:4} {class} | {}", ids.len(), ids.join(" "));
    }
    let identical = scripts.len() - differing.values().map(Vec::len).sum::<usize>();
    eprintln!("{identical} of {} scripts are identical", scripts.len());
    let counts = differing.into_iter().map(|(class, ids)| (class, ids.len()));
    assert_eq!(counts.collect::<BTreeMap<_, _>>(), deliberate());
    assert!(identical * 100 >= scripts.len() * 80);
}

#[test]
fn the_documentation_explains_every_cause_of_a_difference() {
    let is_cause = |line: &&str| line.starts_with(char::is_alphabetic);
    let causes: Vec<_> = DIFFERENCES.lines().filter(is_cause).collect();
    assert!(!causes.is_empty());
    for cause in causes {
        let row = format!("| **{cause}**");
        assert!(DOCUMENTATION.contains(&row), "no row begins with {row}");
    }
}
