//! `yadkv bench` finds `yadkv-bench` and hands its arguments over, or says how to get it.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

const YADKV: &str = env!("CARGO_BIN_EXE_yadkv");
const BENCH: &str = env!("CARGO_BIN_EXE_yadkv-bench");

/// An installation that has only the `yadkv` binary.
struct Alone {
    folder: TempDir,
}

impl Alone {
    fn install() -> Self {
        let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let alone = Self { folder };
        // A program that is started through a symbolic link would see the original's folder.
        std::fs::hard_link(YADKV, alone.yadkv()).unwrap();
        alone
    }

    fn yadkv(&self) -> PathBuf {
        self.folder.path().join("yadkv")
    }
}

/// Runs `yadkv bench` with only `path` on `PATH`.
fn bench(yadkv: &Path, path: &Path, flags: &str) -> Output {
    let mut command = Command::new(yadkv);
    command
        .arg("bench")
        .args(flags.split(' '))
        .env("PATH", path);
    command.output().unwrap()
}

fn assert_measures_echo(yadkv: &Path, path: &Path) {
    let output = bench(yadkv, path, "--target echo --clients 3 --seconds 1 --json");
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["target"], "echo", "{report}");
    assert_eq!(report["clients"], 3, "{report}");
    assert_eq!(report["errors"], 0, "{report}");
    assert!(report["ops_per_s"].as_f64() > Some(0.0), "{report}");
}

#[test]
fn the_program_is_found_beside_the_binary() {
    let empty = TempDir::new().unwrap();
    assert_measures_echo(Path::new(YADKV), empty.path());
}

#[test]
fn the_program_is_found_on_the_path() {
    let alone = Alone::install();
    assert_measures_echo(&alone.yadkv(), Path::new(BENCH).parent().unwrap());
}

#[test]
fn a_flag_without_effect_is_reported() {
    let empty = TempDir::new().unwrap();
    let output = bench(
        Path::new(YADKV),
        empty.path(),
        "--target echo --seconds 1 --tls",
    );
    assert!(output.status.success(), "{output:?}");
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(warnings.contains("--tls applies only to"), "{warnings}");
    assert!(!warnings.contains("--server-binary"), "{warnings}");
}

#[test]
fn a_missing_program_is_named_with_the_remedy() {
    let alone = Alone::install();
    for flags in ["--target redis", "--compare", "--suite results"] {
        let output = bench(&alone.yadkv(), alone.folder.path(), flags);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains("needs yadkv-bench"), "{error}");
        assert!(
            error.contains("cargo build --release --package yadkv"),
            "{error}"
        );
    }
}
