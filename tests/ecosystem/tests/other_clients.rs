//! The upstream Go, Java and Python clients scan keys across many regions, in each API version that
//! they support. All use the raw API; Go and Python also scan in transactions.
//!
//! The client programs are in `tests/ecosystem/clients`. Each reads commands from standard input and responds
//! with one line of JSON. It counts keys three ways: with the client that wrote them, whose region
//! cache is stale; with a fresh client; and again with that client's warm cache.
//!
//! `make setup-ecosystem` installs Go, Maven, a JDK and Python. The tests fail without them.

use crate::support::clients::{build_go, build_java, client_sources};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;
use yadkv_test_kit::tools::run;
use yadkv_test_kit::{Cluster, eventually, tools};

const APIS: [&str; 2] = ["v1", "v2"];
const KEYS: u64 = 6000;
/// The minimum number of splits that writing the keys causes.
const REGIONS: usize = 6;

/// A running client program.
struct ClientProcess {
    child: Child,
    steps: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl ClientProcess {
    fn start(command: &mut Command) -> Self {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.spawn().unwrap();
        Self {
            steps: child.stdin.take().unwrap(),
            responses: BufReader::new(child.stdout.take().unwrap()),
            child,
        }
    }

    fn ask(&mut self, step: &str) -> Value {
        writeln!(self.steps, "{step}").unwrap();
        let mut response = String::new();
        self.responses.read_line(&mut response).unwrap();
        serde_json::from_str(&response).unwrap_or_else(|_| panic!("{step}: {response:?}"))
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// Returns a build directory that persists across test runs.
fn built(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&folder).unwrap();
    folder
}

fn regions(cluster: &Cluster) -> usize {
    let pd = cluster.endpoints.join(",");
    let regions = cluster.run(&["ctl", "--pd", &pd, "region", "--json"]);
    regions.lines().count()
}

/// Checks that every scan finds each key exactly once, before and after a range deletion. With
/// `splits`, the client also splits regions.
fn check_scans(
    start: impl Fn(&str, &str) -> ClientProcess,
    apis: &[&str],
    counts: &[&str],
    splits: bool,
) {
    let cluster = Cluster::start(&["region.split_keys=500"]);
    let pd = cluster.endpoints.join(",");
    // Remove the key that the harness's readiness probe wrote.
    cluster.run(&["raw", "--pd", &pd, "delete", "ready"]);
    let all = |keys: u64| {
        let counts = counts
            .iter()
            .map(|count| ((*count).to_owned(), json!(keys)));
        Value::Object(counts.collect())
    };
    for api in apis {
        let before = regions(&cluster);
        let mut process = start(&pd, api);
        process.ask(&format!("put {KEYS}"));
        eventually("the regions split", Duration::from_secs(60), || {
            (regions(&cluster) >= before + REGIONS).then_some(())
        });
        assert_eq!(process.ask("count"), all(KEYS), "{api}");
        // The range spans several regions, and neither end is a region boundary.
        process.ask("delete user00000700 user00005200");
        assert_eq!(process.ask("count"), all(KEYS - 4500), "{api}");
        if splits {
            let before = regions(&cluster);
            process.ask("cut user00000100x user00005900x");
            assert_eq!(regions(&cluster), before + 2, "{api}");
            assert_eq!(process.ask("count"), all(KEYS - 4500), "{api}");
        }
    }
}

/// Runs a program of the manual on a new cluster, and checks that the CLI sees what it wrote.
/// Each write is a mode (`raw` or `txn`), a key and a value.
fn check_example(example: &mut Command, api: &str, writes: &[[&str; 3]]) {
    let cluster = Cluster::start(&[]);
    run(example.arg(&cluster.endpoints[0]));
    for [mode, key, value] in writes {
        let found = cluster.run(&[mode, "--pd", &cluster.pd(), "--api", api, "get", key]);
        assert_eq!(found.trim_end(), *value, "{example:?}");
    }
}

#[test]
fn go_example() {
    let mut example = Command::new(build_go("example", &built("go")));
    let writes = [
        ["raw", "greeting", "hello from Go"],
        ["txn", "ada", "9"],
        ["txn", "bob", "1"],
    ];
    check_example(&mut example, "v2", &writes);
}

#[test]
fn go() {
    let program = built("go").join("walk");
    let mut build = tools::command("go");
    let build = build.args(["build", "-o"]).arg(&program).arg(".");
    run(build.current_dir(client_sources("go")));
    let start = |kind| {
        let program = program.clone();
        move |pd: &str, api: &str| {
            ClientProcess::start(Command::new(&program).args([pd, api, kind]))
        }
    };
    let counts = ["first", "fresh", "cached", "checksum"];
    check_scans(start("raw"), &APIS, &counts, false);
    check_scans(start("transactions"), &APIS, &counts[..3], false);
    let mut cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    let mut process = start("transactions")(&pd, "v2");
    // Both keys are in one region, so these transactions use 1PC.
    assert_eq!(process.ask("contend"), json!({ "number": 200 }));
    let boundary = yadkv_test_kit::txn_split_key("m");
    cluster.run(&["ctl", "--pd", &pd, "region", "split", &boundary]);
    // After the split they use async commit.
    assert_eq!(process.ask("contend"), json!({ "number": 400 }));
    // Pessimistic transactions lock the counter first, so no increment has to be retried.
    assert_eq!(process.ask("contend locked"), json!({ "number": 600 }));
    assert_eq!(process.ask("cross"), json!({ "deadlocks": 1 }));
    check_replica_reads(&cluster, &mut process);
    let fresh = || start("transactions")(&pd, "v2");
    check_learner_reads(&mut cluster, fresh);
    cluster.run(&["ctl", "--pd", &pd, "config", "set", "gc.life=1s"]);
    assert_eq!(process.ask("outlive"), json!({ "refused": true }));
}

/// Returns the number of transactional gets served by the store with this status address.
fn gets(status: &str) -> u64 {
    let (_, page) = yadkv_test_kit::http::page(status, "/metrics").unwrap();
    let mut lines = page.lines();
    let name = "yadkv_store_request_seconds_count{call=\"KvGet\"} ";
    let count = lines.find_map(|line| line.strip_prefix(name));
    count.unwrap().parse().unwrap()
}

/// Checks that replica reads are spread evenly over the three stores and are never stale.
fn check_replica_reads(cluster: &Cluster, process: &mut ClientProcess) {
    let before: Vec<u64> = cluster.status.iter().map(|one| gets(one)).collect();
    assert_eq!(process.ask("spread"), json!({ "old": 0 }));
    let now = cluster.status.iter().map(|one| gets(one)).zip(before);
    let answered: Vec<u64> = now.map(|(now, before)| now - before).collect();
    let share = answered.iter().sum::<u64>() / 3;
    let is_even = |count: &u64| 100 * count.abs_diff(share) <= 15 * share;
    assert!(
        share >= 1000 && answered.iter().all(is_even),
        "{answered:?}"
    );
}

/// Checks that a learner on its own store serves learner reads, and that they are never stale.
fn check_learner_reads(cluster: &mut Cluster, client: impl Fn() -> ClientProcess) {
    let far = cluster.add_store();
    cluster.stores[far].kill();
    cluster.stores[far].set("store.labels=zone=far");
    cluster.stores[far].start();
    let rule = "rule set far --learners 1 --learner-stores zone=far";
    let rule: Vec<_> = rule.split(' ').collect();
    let time_limit = Duration::from_secs(60);
    eventually("the store is known by its zone", time_limit, || {
        cluster.rows(&rule)
    });
    eventually("every region has a learner", time_limit, || {
        let rule = cluster.rows(&["rule"])?.swap_remove(0);
        let obeyed = rule["region_count"] != 0 && rule["astray_count"] == 0;
        obeyed.then_some(())
    });
    let before = gets(&cluster.status[far]);
    assert_eq!(client().ask("spread learner"), json!({ "old": 0 }));
    let answered = gets(&cluster.status[far]) - before;
    assert!(answered >= 3000, "{answered} of 3,200");
}

#[test]
fn java() {
    let classes = build_java("java", &built("java"));
    check_example(
        tools::command("java").args(["-cp", &classes, "Example"]),
        "v2",
        &[["raw", "greeting", "hello from Java"]],
    );
    check_scans(
        |pd, api| {
            ClientProcess::start(tools::command("java").args(["-cp", &classes, "Walk", pd, api]))
        },
        &APIS,
        &["first", "fresh", "cached"],
        true,
    );
    let cluster = Cluster::start(&[]);
    let boundary = yadkv_test_kit::txn_split_key("b");
    cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    for api in APIS {
        let mut java = tools::command("java");
        let mut process =
            ClientProcess::start(java.args(["-cp", &classes, "Walk", &cluster.pd(), api]));
        let changed = json!({ "before": "", "after": "12" });
        assert_eq!(process.ask("transact"), changed, "{api}");
    }
}

#[test]
fn python() {
    let (packages, sources) = (built("python"), client_sources("python"));
    let mut install = tools::command("python3");
    install.args("-m pip install --quiet --upgrade -r requirements.txt --target".split(' '));
    run(install.arg(&packages).current_dir(&sources));
    let start = |pd: &str, kind: &str| {
        let mut python = tools::command("python3");
        python.arg(sources.join("walk.py")).args([pd, kind]);
        ClientProcess::start(python.env("PYTHONPATH", &packages))
    };
    let counts = ["first", "fresh", "cached"];
    check_scans(|pd, _| start(pd, "raw"), &APIS[..1], &counts, false);
    assert!(
        packages.join("tikv_client").exists(),
        "tikv-client is published only for Python 3.11 on x86-64: run `make setup-ecosystem` on such a machine"
    );
    let example = |file: &str, writes: &[[&str; 3]]| {
        let mut python = tools::command("python3");
        python.arg(sources.join(file)).env("PYTHONPATH", &packages);
        check_example(&mut python, "v1", writes);
    };
    example("example.py", &[["raw", "greeting", "hello from Python"]]);
    example(
        "example_transaction.py",
        &[["txn", "ada", "9"], ["txn", "bob", "1"]],
    );
    check_scans(
        |pd, _| start(pd, "transactions"),
        &APIS[..1],
        &counts,
        false,
    );
    // This client looks up new regions right after a split and never refreshes what it has cached.
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    let mut process = start(&pd, "transactions");
    process.ask("put 100");
    std::thread::scope(|scope| {
        let splits = scope.spawn(|| {
            for number in 1..40 {
                let key = yadkv_proto::codec::encode(format!("user{number:08}").as_bytes());
                let key = key.escape_ascii().to_string();
                cluster.run(&["ctl", "--pd", &pd, "region", "split", "--api", "v1", &key]);
            }
        });
        while !splits.is_finished() {
            process.ask("put 100");
        }
    });
    assert_eq!(process.ask("count")["first"], 100);
}
