//! Extracts the SDK's doc examples for `tests/examples.rs`, which runs them against a cluster.
//!
//! Only examples that take a client, transaction or snapshot are extracted. The others show how to
//! connect, which every test does anyway.
#![allow(clippy::expect_used)]

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// For each parameter type, the expression that builds the argument from `client`.
const ARGUMENTS: [(&str, &str); 5] = [
    ("Client", "client.clone()"),
    ("RawClient", "client.raw()"),
    ("AdminClient", "client.admin()"),
    (
        "Transaction",
        "client.transactions().begin().await.expect(\"it begins\")",
    ),
    (
        "Snapshot",
        "client.transactions().snapshot(client.timestamp().await.expect(\"a time\"))",
    ),
];

fn main() {
    let sources = Path::new("../../client/src");
    println!("cargo::rerun-if-changed={}", sources.display());
    let (mut modules, mut calls) = (String::new(), String::new());
    for (number, (place, code)) in examples(sources).iter().enumerate() {
        let head = code.lines().next().unwrap_or_default();
        let argument = ARGUMENTS.iter().find(|(name, _)| {
            let parameter = format!(": yadkv_client::{name})");
            head.contains(&parameter)
        });
        let Some((_, argument)) = argument else {
            continue;
        };
        let code = code.replacen("fn example", "fn run", 1);
        let awaited = if head.starts_with("async") {
            ".await"
        } else {
            ""
        };
        let checked = if head.contains("->") {
            ".expect(PLACE)"
        } else {
            ""
        };
        let name = format!("example_{number}");
        writeln!(modules, "mod {name} {{ pub(super) {code} }}").expect("writing to a string");
        // Each example gets its own boxed future. Inlined into one function, all of them together overflow the stack.
        writeln!(
            calls,
            "Box::pin(async {{ const PLACE: &str = {place:?}; println!(\"{{PLACE}}\"); super::reset_data(client).await; {name}::run({argument}){awaited}{checked}; }}).await; count += 1;"
        )
        .expect("writing to a string");
    }
    let all = format!(
        "{modules} async fn run_all(client: &yadkv_client::Client) -> usize {{ let mut count = 0; {calls} count }}"
    );
    let folder = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    fs::write(Path::new(&folder).join("examples.rs"), all).expect("OUT_DIR is writable");
}

/// Returns the location and code of every example under `folder`.
fn examples(folder: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for file in files(folder) {
        let text = fs::read_to_string(&file).expect("a source");
        let mut example: Option<(usize, String)> = None;
        for (number, line) in text.lines().enumerate() {
            let Some(line) = line.trim_start().strip_prefix("///") else {
                continue;
            };
            let line = line.strip_prefix(' ').unwrap_or(line);
            match (line, &mut example) {
                ("```no_run", None) => example = Some((number + 1, String::new())),
                ("```", Some((start, code))) => {
                    found.push((format!("{}:{start}", file.display()), std::mem::take(code)));
                    example = None;
                }
                (line, Some((_, code))) => {
                    code.push_str(line.strip_prefix("# ").unwrap_or(line));
                    code.push('\n');
                }
                _ => {}
            }
        }
    }
    found
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder of sources");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .collect();
    paths.sort();
    let mut found = Vec::new();
    for path in paths {
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found
}
