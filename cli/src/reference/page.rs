//! Formats a generated page and compares it with the committed one.

use std::path::{Path, PathBuf};

const REGENERATE: &str = "UPDATE_GOLDENFILES=1 cargo test -p yadkv-cli reference";

/// Resolves a path relative to the root of the repository.
pub(super) fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Joins text into one line, and escapes what Markdown would read as an HTML tag.
pub(super) fn paragraph(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let spans = line
        .split('`')
        .enumerate()
        .map(|(index, span)| match index % 2 {
            0 => span.replace('<', "&lt;"),
            _ => span.to_owned(),
        });
    spans.collect::<Vec<_>>().join("`")
}

/// Formats a table row. Every name must have a description.
pub(super) fn row(name: &str, description: &str) -> String {
    assert!(!description.is_empty(), "add a doc comment to {name}");
    cells(&[&format!("`{name}`"), &paragraph(description)])
}

/// Formats a table row with any number of cells.
pub(super) fn cells(texts: &[&str]) -> String {
    let escaped: Vec<String> = texts.iter().map(|text| text.replace('|', "\\|")).collect();
    format!("| {} |\n", escaped.join(" | "))
}

pub(super) fn check(path: &str, body: &str) {
    let page = format!("<!-- Generated from the code by `{REGENERATE}`. -->\n{body}");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(repository(path), &page).unwrap();
    }
    let committed = std::fs::read_to_string(repository(path)).unwrap();
    assert!(
        committed == page,
        "{path} is out of date: run `{REGENERATE}`"
    );
}
