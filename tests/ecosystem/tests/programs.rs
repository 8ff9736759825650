//! Third-party TiKV applications that are too slow to build for `make test-ecosystem`. Run them with
//! `make programs`.

use std::path::Path;
use std::process::Command;
use yadkv_test_kit::Cluster;

#[test]
#[ignore = "slow to build: run `make programs`"]
fn surrealdb_runs_on_yadkv() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/surrealdb");
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).join("surrealdb");
    let mut build = Command::new("cargo");
    build.args(["build", "--locked"]).current_dir(&sources);
    let status = build.env("CARGO_TARGET_DIR", &built).status().unwrap();
    assert!(status.success(), "SurrealDB does not build");
    let cluster = Cluster::start(&[]);
    let program = built.join("debug/yadkv-test-surrealdb");
    // SurrealDB takes a single address and discovers the other PD members from it.
    let members = cluster.pd();
    let pd = members.split(',').next().unwrap();
    let ran = Command::new(program).arg(pd).output().unwrap();
    let error_text = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{error_text}");
}
