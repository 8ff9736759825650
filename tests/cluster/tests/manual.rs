//! Runs the shell sessions and the Rust program of the README and the manual against a cluster.
//! The ecosystem tests run the Go, Java and Python programs.

use std::collections::BTreeSet;
use std::process::Command;
use yadkv_monitoring::rules::RUNBOOKS;
use yadkv_test_kit::{Cluster, binary, repository};

/// A shell function that directs `yadkv` to the test's cluster instead of the default address.
const PRELUDE: &str = r#"set -o pipefail; yadkv() { "$YADKV" "$1" --pd "$PD" "${@:2}"; }"#;

/// Runs the `yadkv` commands in a page's shell blocks, and returns how many there were. The comment
/// after a `get` is its expected output.
fn run_session(page: &str) -> usize {
    run_session_on(Cluster::start(&[]), page)
}

fn run_session_on(mut cluster: Cluster, page: &str) -> usize {
    let blocks = page
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"));
    let mut count = 0;
    for line in blocks.flat_map(str::lines) {
        if line.starts_with("kill ") {
            // The page finds a store by name, which could be a store of another test.
            cluster.stores[0].kill();
        } else if line.starts_with("yadkv etcd ") {
            // It starts a server for etcdctl, which only the ecosystem tests have.
        } else if line.starts_with("yadkv ") || line.contains("| yadkv ") {
            let mut shell = Command::new("bash");
            shell.arg("-c").arg(format!("{PRELUDE}; {line}"));
            let output = shell
                .current_dir(cluster.folder.path())
                .env("YADKV", binary())
                .env("PD", cluster.pd())
                .output()
                .unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
            if let Some((command, expected)) = line.split_once(" # ")
                && command.contains(" get ")
            {
                assert_eq!(
                    String::from_utf8_lossy(&output.stdout).trim_end(),
                    expected,
                    "{line}"
                );
            }
            count += 1;
        }
    }
    count
}

#[test]
fn readme() {
    assert_eq!(run_session(include_str!("../../../README.md")), 8);
}

#[test]
fn quick_start() {
    assert_eq!(
        run_session(include_str!("../../../docs/start/quick-start.md")),
        8
    );
}

#[test]
fn keyspaces() {
    assert_eq!(
        run_session(include_str!("../../../docs/develop/keyspaces.md")),
        5
    );
}

#[test]
fn backup_procedure() {
    let folder = tempfile::tempdir().unwrap();
    let destination = format!(
        "backup.destinations={{nightly={{url={:?}}}}}",
        folder.path()
    );
    let page = include_str!("../../../docs/operate/backup.md");
    assert_eq!(run_session_on(Cluster::start(&[&destination]), page), 17);
}

#[test]
fn import_and_export() {
    assert_eq!(
        run_session(include_str!("../../../docs/operate/import.md")),
        7
    );
}

#[test]
fn rust_program() {
    let cluster = Cluster::start(&[]);
    let mut example = Command::new(binary().with_file_name("examples/quick_start"));
    let output = example.arg(&cluster.endpoints[0]).output();
    let output = output.expect("the example: run `cargo build --workspace --examples` first");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, b"hello from Rust\n");
    let get = |mode, key| cluster.run(&[mode, "--pd", &cluster.pd(), "get", key]);
    assert_eq!(get("raw", "greeting"), "hello from Rust\n");
    assert_eq!([get("txn", "ada"), get("txn", "bob")], ["9\n", "1\n"]);
}

/// The CLI must accept the subcommands and flags of every command in a runbook.
#[test]
fn runbook_commands_exist() {
    let mut commands = BTreeSet::new();
    for entry in std::fs::read_dir(repository(RUNBOOKS)).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        let text = text.replace('\n', " ");
        let codes = text.split('`').skip(1).step_by(2);
        let ours = codes.filter_map(|code| code.strip_prefix("yadkv "));
        commands.extend(ours.map(str::to_owned));
    }
    assert!(commands.len() > 15, "{commands:?}: some are not found");
    for command in commands {
        let stands_for = |word: &&str| word.chars().any(|letter| letter.is_ascii_uppercase());
        let number = |word| if stands_for(&word) { "1" } else { word };
        let mut words: Vec<&str> = command.split_whitespace().map(number).collect();
        words.push("--help");
        let mut yadkv = Command::new(binary());
        let output = yadkv.args(&words).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "yadkv {command}: {message}");
    }
}
