//! Checks the manual's includes, links and source paths, and those of the other Markdown files.
//!
//! Pages include code by named anchors, never by line numbers. mdBook silently renders nothing for
//! a missing anchor, so this check reports it, along with unused anchors and pages that
//! `SUMMARY.md` omits.
//!
//! The parser knows only fenced blocks, inline code, `[text](target)` links and `#` headings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const PAGES: &str = "docs/";
const SUMMARY: &str = "docs/SUMMARY.md";
/// The anchor markers, split so that this file contains none.
const BEGIN: &str = concat!("ANCHOR", ":");
const END: &str = concat!("ANCHOR", "_END:");
const INCLUDE: &str = "{{#include ";

/// File contents by their path from the repository root.
type Tree = BTreeMap<String, String>;

pub(super) fn check(root: &Path, complaints: &mut Vec<String>) {
    let mut tree = Tree::new();
    collect(root, root, &mut tree);
    inspect(&tree, complaints);
}

fn inspect(tree: &Tree, complaints: &mut Vec<String>) {
    let mut wanted = BTreeSet::new();
    let mut linked = BTreeSet::new();
    for (path, text) in tree.iter().filter(|(path, _)| path.ends_with(".md")) {
        let page = Page { tree, path, text };
        page.check_includes(&mut wanted, complaints);
        page.check_links(&mut linked, complaints);
        page.check_paths(complaints);
    }
    for (path, text) in tree.iter().filter(|(path, _)| !path.starts_with(PAGES)) {
        for name in anchors(path, text, complaints) {
            if !wanted.contains(&(path.clone(), name.clone())) {
                complaints.push(format!("{path}: no page includes anchor {name}"));
            }
        }
    }
    let chapters = pages(tree).filter(|(path, _)| *path != SUMMARY);
    for (path, _) in chapters.filter(|(path, _)| !linked.contains(*path)) {
        complaints.push(format!("{path}: SUMMARY.md does not lead to it"));
    }
}

fn pages(tree: &Tree) -> impl Iterator<Item = (&String, &String)> {
    let is_page = |path: &str| path.starts_with(PAGES) && path.ends_with(".md");
    tree.iter().filter(move |(path, _)| is_page(path))
}

struct Page<'a> {
    tree: &'a Tree,
    path: &'a str,
    text: &'a str,
}

impl Page<'_> {
    /// Checks that every include names an existing anchor, and records it in `wanted`.
    fn check_includes(
        &self,
        wanted: &mut BTreeSet<(String, String)>,
        complaints: &mut Vec<String>,
    ) {
        for (line, text) in numbered(self.text) {
            for rest in text.split(INCLUDE).skip(1) {
                let place = format!("{}:{line}", self.path);
                let Some((target, _)) = rest.split_once("}}") else {
                    complaints.push(format!("{place}: an include without end"));
                    continue;
                };
                let Some((file, anchor)) = target.trim().split_once(':') else {
                    complaints.push(format!("{place}: {target}: name an anchor"));
                    continue;
                };
                if !anchor.starts_with(|first: char| first.is_ascii_alphabetic()) {
                    complaints.push(format!("{place}: {target}: lines move, name an anchor"));
                    continue;
                }
                let file = joined(self.path, file);
                match self.tree.get(&file) {
                    None => complaints.push(format!("{place}: {file} does not exist")),
                    Some(source) if !has_anchor(source, anchor) => {
                        complaints.push(format!("{place}: {file} has no anchor {anchor}"));
                    }
                    Some(_) => {}
                }
                wanted.insert((file, anchor.to_owned()));
            }
        }
    }

    /// Checks link targets and headings, and records the summary's links in `linked`. A page of the
    /// manual may link only within the manual.
    fn check_links(&self, linked: &mut BTreeSet<String>, complaints: &mut Vec<String>) {
        for (line, text) in prose(self.text) {
            let text = without_code(text);
            for rest in text.split("](").skip(1) {
                let target = rest.split(')').next().unwrap_or_default();
                if target.contains("://") {
                    continue;
                }
                let place = format!("{}:{line}", self.path);
                let (file, heading) = target.split_once('#').unwrap_or((target, ""));
                let file = match file.is_empty() {
                    true => self.path.to_owned(),
                    false => joined(self.path, file),
                };
                let is_allowed = file.starts_with(PAGES) || !self.path.starts_with(PAGES);
                let page = self.tree.get(&file).filter(|_| is_allowed);
                let Some(page) = page else {
                    complaints.push(format!("{place}: {target} is not a page of the manual"));
                    continue;
                };
                if !heading.is_empty() && !headings(page).contains(heading) {
                    complaints.push(format!("{place}: {file} has no heading #{heading}"));
                }
                if self.path == SUMMARY {
                    linked.insert(file);
                }
            }
        }
    }

    /// Checks that every source path in inline code exists.
    fn check_paths(&self, complaints: &mut Vec<String>) {
        for (line, text) in prose(self.text) {
            for code in text.split('`').skip(1).step_by(2) {
                let names_source = code.contains('/')
                    && [".rs", ".proto"].iter().any(|end| code.ends_with(end))
                    && !code.contains(['{', '*', ' ', ':']);
                if names_source && !self.tree.contains_key(code) {
                    complaints.push(format!("{}:{line}: {code} does not exist", self.path));
                }
            }
        }
    }
}

/// Returns a source's anchor names, and checks that each begins and ends once.
fn anchors(path: &str, text: &str, complaints: &mut Vec<String>) -> BTreeSet<String> {
    let mut ended: BTreeMap<String, bool> = BTreeMap::new();
    for (line, text) in numbered(text) {
        if let Some(name) = named(text, BEGIN)
            && ended.insert(name.to_owned(), false).is_some()
        {
            complaints.push(format!("{path}:{line}: anchor {name} begins again"));
        }
        if let Some(name) = named(text, END)
            && ended.insert(name.to_owned(), true) != Some(false)
        {
            complaints.push(format!(
                "{path}:{line}: anchor {name} ends without beginning"
            ));
        }
    }
    for (name, _) in ended.iter().filter(|(_, ended)| !**ended) {
        complaints.push(format!("{path}: anchor {name} has no end"));
    }
    ended.into_keys().collect()
}

fn has_anchor(text: &str, name: &str) -> bool {
    let mut lines = text.lines();
    lines.any(|line| named(line, BEGIN) == Some(name))
        && lines.any(|line| named(line, END) == Some(name))
}

/// Returns the anchor name after `mark`, if the line has one.
fn named<'a>(line: &'a str, mark: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(mark)?;
    let rest = rest.trim_start();
    let belongs = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    let end = rest.find(|letter| !belongs(letter)).unwrap_or(rest.len());
    (end > 0).then_some(&rest[..end])
}

/// Returns the ids that mdBook gives to a page's headings.
fn headings(text: &str) -> BTreeSet<String> {
    let titles = prose(text).filter_map(|(_, line)| {
        let title = line.trim_start_matches('#');
        (title.len() < line.len() && title.starts_with(' ')).then_some(title.trim())
    });
    let kept = |letter: char| match letter {
        letter if letter.is_alphanumeric() || "-_".contains(letter) => {
            Some(letter.to_ascii_lowercase())
        }
        ' ' => Some('-'),
        _ => None,
    };
    titles
        .map(|title| title.chars().filter_map(kept).collect())
        .collect()
}

/// Resolves a path relative to a page.
fn joined(page: &str, relative: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        match part {
            "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(at, line)| (at + 1, line))
}

/// Returns the lines outside fenced blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    numbered(text).filter(move |(_, line)| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    })
}

fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect()
}

/// Reads all pages, and all sources that may contain anchors.
fn collect(root: &Path, folder: &Path, tree: &mut Tree) {
    let Ok(entries) = std::fs::read_dir(folder) else {
        return;
    };
    for entry in entries.flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let relative = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
        let relative = relative.replace('\\', "/");
        if path.is_dir() {
            if name != "target" && !name.starts_with('.') {
                collect(root, &path, tree);
            }
            continue;
        }
        let extension = name.rsplit_once('.').map(|(_, extension)| extension);
        let taken = match extension {
            None | Some("rs" | "proto" | "toml" | "go" | "java" | "py" | "xml" | "md") => true,
            Some(_) => false,
        };
        if matches!(extension, Some("png" | "svg")) {
            // A picture has neither headings nor links.
            tree.insert(relative, String::new());
        } else if taken && let Ok(text) = std::fs::read_to_string(&path) {
            tree.insert(relative, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str) -> String {
        format!("// {BEGIN} {name}\nfn a() {{}}\n// {END} {name}\n")
    }

    /// Returns the complaints about a manual with one page and one source.
    fn complaints_about(page: &str, source: &str) -> Vec<String> {
        let mut tree = Tree::new();
        tree.insert(SUMMARY.into(), "# Guide\n\n- [One](one.md)\n".into());
        tree.insert("docs/one.md".into(), page.into());
        tree.insert("a/b.rs".into(), source.into());
        let mut complaints = Vec::new();
        inspect(&tree, &mut complaints);
        complaints
    }

    fn include(target: &str) -> String {
        format!("```rust\n{INCLUDE}../../{target}}}}}\n```\n")
    }

    #[test]
    fn a_page_that_includes_an_anchor_is_fine() {
        let page = include("a/b.rs:one");
        assert_eq!(
            complaints_about(&page, &source("one")),
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_broken_include_is_reported() {
        let gone = complaints_about(&include("a/c.rs:one"), "");
        assert_eq!(gone, ["docs/one.md:2: a/c.rs does not exist"]);
        let gone = complaints_about(&include("a/b.rs:one"), "fn a() {}\n");
        assert_eq!(gone, ["docs/one.md:2: a/b.rs has no anchor one"]);
        let half = source("one").replace(END, "");
        let half = complaints_about(&include("a/b.rs:one"), &half);
        assert_eq!(
            half,
            [
                "docs/one.md:2: a/b.rs has no anchor one",
                "a/b.rs: anchor one has no end"
            ]
        );
        for target in ["a/b.rs", "a/b.rs:1:9"] {
            let lines = complaints_about(&include(target), "");
            assert_eq!(lines.len(), 1, "{lines:?}");
            assert!(lines[0].contains("name an anchor"), "{lines:?}");
        }
    }

    #[test]
    fn an_unused_or_duplicate_anchor_is_reported() {
        let unused = complaints_about("", &source("one"));
        assert_eq!(unused, ["a/b.rs: no page includes anchor one"]);
        let twice = complaints_about(&include("a/b.rs:one"), &source("one").repeat(2));
        assert_eq!(twice, ["a/b.rs:4: anchor one begins again"]);
    }

    #[test]
    fn links_and_paths_lead_somewhere() {
        let page = "# A Title, here\n\n[x](#a-title-here) [y](SUMMARY.md) [z](https://example.org/no)\n`a/b.rs`\n\n\
                    ```text\n[no](link.md)\n```\n";
        assert_eq!(complaints_about(page, ""), Vec::<String>::new());
        let page = "[x](two.md)\n[y](#gone)\n[z](../../a/b.rs)\n`a/c.rs`\n";
        assert_eq!(
            complaints_about(page, ""),
            [
                "docs/one.md:1: two.md is not a page of the manual",
                "docs/one.md:2: docs/one.md has no heading #gone",
                "docs/one.md:3: ../../a/b.rs is not a page of the manual",
                "docs/one.md:4: a/c.rs does not exist",
            ]
        );
    }

    #[test]
    fn a_page_without_chapter_is_reported() {
        let mut tree = Tree::new();
        tree.insert(SUMMARY.into(), "# Guide\n".into());
        tree.insert("docs/one.md".into(), String::new());
        let mut complaints = Vec::new();
        inspect(&tree, &mut complaints);
        assert_eq!(complaints, ["docs/one.md: SUMMARY.md does not lead to it"]);
    }
}
