//! Reads the files under test, and runs the programs that check them.
//!
//! Duplicate YAML keys are rejected, because Kubernetes would silently use the last one.

use serde_json::Value;
use std::path::PathBuf;
use std::process::Output;
use yadkv_test_kit::{repository, tools};

pub(crate) fn root() -> PathBuf {
    repository("")
}

/// Reads a file by its path from the repository root.
pub(crate) fn text(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Parses the non-empty documents of a YAML text.
pub(crate) fn documents(place: &str, text: &str) -> Vec<Value> {
    let all: Vec<Value> =
        serde_saphyr::from_multiple(text).unwrap_or_else(|error| panic!("{place}: {error}"));
    all.into_iter().filter(|one| !one.is_null()).collect()
}

pub(crate) fn yaml(path: &str) -> Vec<Value> {
    documents(path, &text(path))
}

pub(crate) fn one_yaml(path: &str) -> Value {
    let mut all = yaml(path);
    assert_eq!(all.len(), 1, "{path}: one document");
    all.remove(0)
}

/// Returns the sorted paths of all files below a folder.
pub(crate) fn below(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_string()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root().join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if entry.file_type().unwrap().is_dir() {
                folders.push(path)
            } else {
                found.push(path)
            }
        }
    }
    found.sort();
    found
}

/// Returns the string at a JSON pointer, or panics.
pub(crate) fn string<'a>(value: &'a Value, pointer: &str) -> &'a str {
    let found = value.pointer(pointer).and_then(Value::as_str);
    found.unwrap_or_else(|| panic!("{pointer}: no text in {value}"))
}

/// Returns the strings of an optional array.
pub(crate) fn strings(value: Option<&Value>) -> Vec<String> {
    let list = value.and_then(Value::as_array);
    let texts = list.into_iter().flatten().filter_map(Value::as_str);
    texts.map(str::to_string).collect()
}

pub(crate) fn manifest(path: &str) -> toml::Table {
    text(path)
        .parse()
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the workspace version.
pub(crate) fn version() -> String {
    manifest("Cargo.toml")["workspace"]["package"]["version"]
        .as_str()
        .unwrap()
        .to_string()
}

/// Runs a program from the root of the repository, and fails the test if the program is missing.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Output {
    let mut command = tools::command(program);
    command
        .args(arguments)
        .current_dir(root())
        .output()
        .unwrap()
}

/// Returns a program's standard output and standard error.
pub(crate) fn output_text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!(
        "{}{}",
        String::from_utf8_lossy(out),
        String::from_utf8_lossy(err)
    )
}

#[test]
fn every_yaml_file_can_be_read() {
    let mut read = 0;
    for path in below("deploy") {
        let template = path.contains("/templates/");
        if !template && (path.ends_with(".yaml") || path.ends_with(".yml")) {
            assert!(!yaml(&path).is_empty(), "{path}: empty");
            read += 1;
        }
    }
    assert!(read >= 9, "{read} files: some are not found");
}

#[test]
fn a_key_that_comes_twice_is_reported() {
    let read: Result<Vec<Value>, _> = serde_saphyr::from_multiple("a: 1\nb: 2\na: 3\n");
    assert!(read.is_err());
}
