//! One unmodified etcd client each in Python, JavaScript, Java and Rust.
//!
//! Each program in `tests/ecosystem/clients/etcd` gets the URL of a follower, checks keys, transactions, watches, leases and
//! whichever of locks and elections its client has, and prints the name of each part that has passed.

use super::CLUSTER;
use crate::support::clients::{build_java, client_sources};
use crate::support::daemon::Daemon;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::tools::{command, long_test_command, run};
use yadkv_test_kit::{assert_has, eventually};

const PARTS: [&str; 6] = [
    "keys",
    "transactions",
    "watches",
    "leases",
    "locks",
    "elections",
];

/// Returns a build directory that persists across test runs.
fn build_folder(language: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("etcd-{language}"));
    fs::create_dir_all(&folder).unwrap();
    folder
}

fn check_client(program: &mut Command, parts: &[&str]) {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 3);
    let log = cluster
        .folder
        .path()
        .join(format!("{}-client.log", fronts.keyspace));
    let mut client = Daemon::start(program.arg(fronts.url(fronts.follower())), log);
    let status = eventually("the client ends", 2 * TIMEOUT, || client.exit_status());
    let output = client.log();
    assert!(status.success(), "{output}");
    for part in parts {
        assert_has(&output, &[&format!("passed: {part}\n")]);
    }
    fronts.assert_no_crashes();
}

#[test]
fn python() {
    let sources = client_sources("etcd/python");
    let packages = build_folder("python");
    run(command("python3")
        .args("-m pip install --quiet --upgrade -r requirements.txt --target".split(' '))
        .arg(&packages)
        .current_dir(&sources));
    let mut python = command("python3");
    python
        .arg(sources.join("check.py"))
        .env("PYTHONPATH", &packages);
    // This client has no elections.
    check_client(&mut python, &PARTS[..5]);
}

#[test]
#[ignore = "needs Node.js; `make test-long` runs it"]
fn javascript() {
    let sources = client_sources("etcd/javascript");
    let folder = build_folder("javascript");
    for file in ["package.json", "package-lock.json", "check.mjs"] {
        fs::copy(sources.join(file), folder.join(file)).unwrap();
    }
    run(long_test_command("npm")
        .args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"])
        .current_dir(&folder));
    check_client(
        long_test_command("node").arg(folder.join("check.mjs")),
        &PARTS,
    );
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn java() {
    let classes = build_java("etcd/java", &build_folder("java"));
    check_client(command("java").args(["-cp", &classes, "Check"]), &PARTS);
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn rust() {
    let folder = build_folder("rust");
    run(Command::new("cargo")
        .args(["build", "--locked"])
        .env("CARGO_TARGET_DIR", &folder)
        .env("PROTOC", command("protoc").get_program())
        .current_dir(client_sources("etcd/rust")));
    let program = folder.join("debug/yadkv-test-etcd-client");
    check_client(&mut Command::new(program), &PARTS);
}
