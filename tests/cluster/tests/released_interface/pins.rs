//! Compares the names that exist today with a pinned list.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use yadkv_test_kit::repository;

pub(crate) type Names = BTreeSet<String>;

fn file(list: &str) -> PathBuf {
    repository(&format!(
        "tests/cluster/tests/released_interface/pinned/{list}.txt"
    ))
}

pub(crate) fn pinned(list: &str) -> Names {
    let text = fs::read_to_string(file(list)).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Panics if `current` lacks a name of the pinned list.
pub(crate) fn check(list: &str, current: &Names) {
    let pinned = pinned(list);
    let missing: Vec<_> = pinned.difference(current).collect();
    assert!(
        missing.is_empty(),
        "restore these released {list}: {missing:#?}"
    );
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        let lines: Vec<_> = current.iter().map(String::as_str).collect();
        fs::write(file(list), lines.join("\n") + "\n").unwrap();
    } else {
        assert!(!pinned.is_empty(), "the list of {list} is empty");
    }
}
