//! Collects routes, JSON fields and metrics from a running cluster with an etcd front, and the names of its alerts.
//!
//! The cluster is healthy, so fields that appear only during a fault are left to the fault tests.

use crate::released_interface::pins::{self, Names};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::{Cluster, Process, http};

/// The `ctl --json` commands whose fields are pinned.
const CTL_COMMANDS: [&str; 17] = [
    "access list",
    "access log",
    "cluster",
    "config show",
    "gc",
    "keyspace",
    "keyspace quota",
    "member",
    "mvcc ada",
    "operator list",
    "region",
    "region {region}",
    "region why {region}",
    "rule",
    "store",
    "store {store}",
    "tso",
];

/// The metrics whose label values appear on first use, and therefore differ between runs.
const LAZY_METRICS: [&str; 2] = [
    "yadkv_pd_request_seconds_count",
    "yadkv_store_raft_dropped_messages_total",
];

/// A cluster that has data, a placement rule, a finished operator, a front, a grant and a quota, so that few lists are empty.
struct Sample {
    fronts: Fronts,
    cluster: Cluster,
    region: String,
    store: String,
}

impl Sample {
    fn start() -> Self {
        let cluster = Cluster::start(&[]);
        cluster.run(&["txn", "--pd", &cluster.pd(), "put", "ada", "9"]);
        cluster.ctl(&["rule", "set", "all", "--replicas", "3"]);
        let first_id = |list| cluster.ctl(&[list])[0]["id"].to_string();
        let region = first_id("region");
        for index in 0..2 {
            cluster.transfer_leader(&region, &cluster.store_id(index).to_string());
        }
        let fronts = Fronts::start(&cluster, 1);
        fronts.call(0, "kv/put", &json!({"key": "YQ=="})).unwrap();
        cluster.ctl(&[
            "access",
            "grant",
            "app",
            "etcd",
            "--keyspace",
            &fronts.keyspace,
        ]);
        cluster.ctl(&["keyspace", "quota", &fronts.keyspace, "--storage", "1GiB"]);
        Self {
            fronts,
            region,
            store: first_id("store"),
            cluster,
        }
    }

    fn fill(&self, template: &str) -> String {
        let text = template
            .replace("{region}", &self.region)
            .replace("{store}", &self.store);
        text.replace("{member}", "1").replace("{name}", "DEFAULT")
    }

    fn addresses(&self, server: &str) -> Vec<&str> {
        match server {
            "pd" => self.cluster.endpoints.iter().map(String::as_str).collect(),
            "store" => self.cluster.status.iter().map(String::as_str).collect(),
            "etcd" => self.fronts.processes.iter().map(Process::address).collect(),
            _ => panic!("there is no server {server}"),
        }
    }

    /// Returns the methods of each pinned path. A server cannot list its paths, so a new one is
    /// added to the list by hand.
    fn routes(&self) -> Names {
        let mut names = Names::new();
        for route in pins::pinned("routes") {
            let [server, path, _] = split_route(&route);
            let address = self.addresses(server)[0];
            // A front's probes accept any method.
            if server == "etcd" {
                if http::page(address, path).unwrap().0 != 404 {
                    names.insert(route);
                }
                continue;
            }
            // One route serves all runbooks, so only a GET shows that a particular one exists.
            if path.starts_with("/handbook/") && http::page(address, path).unwrap().0 != 200 {
                continue;
            }
            let methods = allowed_methods(address, &self.fill(path));
            names.extend(
                methods
                    .iter()
                    .map(|method| format!("{server} {path} {method}")),
            );
        }
        names
    }

    fn json_fields(&self) -> Names {
        let mut names = Names::new();
        for command in CTL_COMMANDS {
            let filled = self.fill(command);
            for row in self.cluster.ctl(&filled.split(' ').collect::<Vec<_>>()) {
                add_fields(&format!("ctl {command} "), &row, &mut names);
            }
        }
        for route in pins::pinned("routes") {
            let [server, path, method] = split_route(&route);
            if method != "GET" || path.starts_with("/debug/") {
                continue;
            }
            for address in self.addresses(server) {
                let (_, body) = http::page(address, &self.fill(path)).unwrap();
                if let Ok(value) = serde_json::from_str(&body) {
                    add_fields(&format!("{server} {path} "), &value, &mut names);
                }
            }
        }
        names
    }

    fn metrics(&self) -> Names {
        let mut names = Names::new();
        let servers = ["pd", "store", "etcd"].map(|server| self.addresses(server));
        for address in servers.concat() {
            let (_, page) = http::page(address, "/metrics").unwrap();
            page.lines().for_each(|line| add_metric(line, &mut names));
        }
        names
    }
}

fn split_route(route: &str) -> [&str; 3] {
    route.split(' ').collect::<Vec<_>>().try_into().unwrap()
}

/// Reads a path's `Allow` header by sending a method that no route accepts.
fn allowed_methods(address: &str, path: &str) -> Vec<String> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let request = format!("OPTIONS {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let headers = response
        .lines()
        .filter_map(|line| line.strip_prefix("allow: "));
    let methods = headers.flat_map(|header| header.split(','));
    methods
        .filter(|method| *method != "HEAD")
        .map(str::to_owned)
        .collect()
}

/// Adds the path of every field, such as `.peers[].store_id`.
fn add_fields(path: &str, value: &Value, names: &mut Names) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = format!("{path}.{name}");
                add_fields(&path, value, names);
                names.insert(path);
            }
        }
        Value::Array(items) => {
            let path = format!("{path}[]");
            items.iter().for_each(|item| add_fields(&path, item, names));
        }
        _ => {}
    }
}

/// Adds a metric's type, or the labels of a sample. Label values that start with a digit are ids or
/// versions, and are left out.
fn add_metric(line: &str, names: &mut Names) {
    if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
        names.insert(name_and_type.to_owned());
    } else if let Some((name, labels)) = line.split_once('{')
        && !(name.starts_with('#') || name.ends_with("_bucket") || name.ends_with("_sum"))
    {
        for label in labels.rsplit_once("\"}").unwrap().0.split("\",") {
            let (label, value) = label.split_once("=\"").unwrap();
            let varies = LAZY_METRICS.contains(&name) || value.starts_with(char::is_numeric);
            names.insert(format!(
                "{name} {label}={}",
                if varies { "*" } else { value }
            ));
        }
    }
}

/// Collects names until all pinned ones have appeared, because some need a heartbeat first.
fn check_eventually(list: &str, collect: impl Fn() -> Names) {
    let deadline = Instant::now() + Duration::from_secs(90);
    let mut names = collect();
    while !names.is_superset(&pins::pinned(list)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(500));
        names.extend(collect());
    }
    pins::check(list, &names);
}

#[test]
fn routes_json_fields_and_metrics() {
    let sample = Sample::start();
    pins::check("routes", &sample.routes());
    check_eventually("json-fields", || sample.json_fields());
    check_eventually("metrics", || sample.metrics());
}

#[test]
fn alerts() {
    let rules =
        std::fs::read_to_string(yadkv_test_kit::repository("deploy/prometheus/rules.yml")).unwrap();
    let names = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    pins::check("alerts", &names.map(str::to_owned).collect());
}
