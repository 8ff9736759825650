//! Keeps the code on a page equal to its source.
//!
//! An excerpt is a fenced block directly below a comment `<!-- excerpt: PATH:ANCHOR -->`, whose path
//! starts at the root of the repository. The page holds a copy of the anchored lines, because a
//! repository browser does not expand mdBook's includes.
//!
//! A refresh changes only the lines inside such blocks, and leaves a broken excerpt as it is.

use super::anchors;
use std::collections::{BTreeMap, BTreeSet};

const MARKER: &str = "<!-- excerpt:";
const FENCE: &str = "```";
const INCLUDE: &str = "{{#include";
const FORM: &str = "`<!-- excerpt: PATH:ANCHOR -->`";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Anchor {
    pub(super) file: String,
    pub(super) name: String,
}

#[derive(Debug, Default)]
pub(super) struct Refreshed {
    /// The page with current excerpts.
    pub(super) text: String,
    /// The anchors that the page names, whether or not they exist.
    pub(super) anchors: BTreeSet<Anchor>,
    /// The stale and the broken excerpts, each as `LINE: MESSAGE`.
    pub(super) complaints: Vec<String>,
}

/// Copies each excerpt of a page from `files`, which has the sources by their paths.
pub(super) fn refresh(page: &str, files: &BTreeMap<String, String>) -> Refreshed {
    let lines: Vec<&str> = page.split_inclusive('\n').collect();
    let mut refreshed = Refreshed::default();
    let mut is_fenced = false;
    let mut next = 0;
    while let Some(line) = lines.get(next) {
        next += 1;
        refreshed.text += line;
        is_fenced ^= is_fence(line);
        if line.contains(INCLUDE) {
            refreshed.complain(next, &format!("only mdBook expands an include; use {FORM}"));
        }
        // A marker inside a block is an example of one.
        if !is_fenced && line.contains(MARKER) && !line.contains('`') {
            match refreshed.copy_block(next, &lines, files) {
                Ok(line_count) => next += line_count,
                Err(message) => refreshed.complain(next, &message),
            }
        }
    }
    refreshed
}

impl Refreshed {
    fn complain(&mut self, line_number: usize, message: &str) {
        self.complaints.push(format!("{line_number}: {message}"));
    }

    /// Appends the current block for the marker at `line_number`, which counts from 1. Returns the
    /// number of lines that the block replaces.
    fn copy_block(
        &mut self,
        line_number: usize,
        lines: &[&str],
        files: &BTreeMap<String, String>,
    ) -> Result<usize, String> {
        let anchor = parse_marker(lines[line_number - 1])
            .ok_or_else(|| format!("write {FORM} on a line of its own"))?;
        let current = current_text(&anchor, files);
        self.anchors.insert(anchor);
        let current = current?;
        let Some([opening, committed @ .., closing]) = block(&lines[line_number..]) else {
            return Err("a complete fenced block must follow directly".into());
        };
        if committed.concat() != current {
            let message = "the excerpt is stale; run `UPDATE_GOLDENFILES=1 cargo xtask tidy`";
            self.complain(line_number, message);
        }
        self.text.extend([opening, current.as_str(), closing]);
        Ok(committed.len() + 2)
    }
}

fn parse_marker(line: &str) -> Option<Anchor> {
    let target = line.trim_end().strip_prefix(MARKER)?.strip_suffix("-->")?;
    let (file, name) = target.trim().split_once(':')?;
    Some(Anchor {
        file: file.to_owned(),
        name: name.to_owned(),
    })
}

fn is_fence(line: &str) -> bool {
    line.trim_start().starts_with(FENCE)
}

/// Returns the block with which the lines begin, including both fences.
fn block<'a>(lines: &'a [&'a str]) -> Option<&'a [&'a str]> {
    if !lines.first()?.starts_with(FENCE) {
        return None;
    }
    let closing = 1 + lines[1..].iter().position(|line| is_fence(line))?;
    // A fence with a language opens the next block. Taking it for the end of this one would
    // overwrite the prose between the two.
    (lines[closing].trim_end() == FENCE).then(|| &lines[..=closing])
}

/// Returns the anchored lines, without the indentation that they share and the empty lines around them.
fn current_text(anchor: &Anchor, files: &BTreeMap<String, String>) -> Result<String, String> {
    let Anchor { file, name } = anchor;
    let source = files
        .get(file)
        .ok_or_else(|| format!("{file} does not exist"))?;
    let lines =
        anchors::enclosed(source, name).ok_or_else(|| format!("{file} has no anchor {name}"))?;
    if lines.iter().any(|line| is_fence(line)) {
        return Err(format!(
            "anchor {name} has a fence, which would end its block"
        ));
    }
    let indentation = lines
        .iter()
        .filter(|line| !line.trim().is_empty())
        .map(|line| line.len() - line.trim_start_matches([' ', '\t']).len())
        .min()
        .ok_or_else(|| format!("anchor {name} is empty"))?;
    let lines: Vec<&str> = lines
        .iter()
        .map(|line| line.trim_end().get(indentation..).unwrap_or_default())
        .collect();
    Ok(format!("{}\n", lines.join("\n").trim_matches('\n')))
}

#[cfg(test)]
mod tests {
    use super::anchors::{BEGIN, END};
    use super::*;

    const ONE: &str = "<!-- excerpt: a.rs:one -->\n";

    /// Returns a file `a.rs` in which the anchor `one` encloses `code`.
    fn files(code: &str) -> BTreeMap<String, String> {
        let source = format!("before\n// {BEGIN} one\n{code}// {END} one\nafter\n");
        BTreeMap::from([("a.rs".into(), source)])
    }

    fn excerpt(code: &str) -> String {
        format!("{ONE}```rust\n{code}```\n")
    }

    fn assert_is_broken(page: &str, code: &str, complaint: &str) {
        let refreshed = refresh(page, &files(code));
        assert_eq!(refreshed.text, page);
        assert_eq!(refreshed.complaints.len(), 1, "{refreshed:?}");
        assert!(
            refreshed.complaints[0].starts_with(complaint),
            "{refreshed:?}"
        );
    }

    #[test]
    fn a_stale_excerpt_is_reported_and_replaced() {
        let refreshed = refresh(&excerpt("old\nlines\n").repeat(2), &files("new\n"));
        assert_eq!(refreshed.text, excerpt("new\n").repeat(2));
        assert!(refreshed.complaints[0].starts_with("1: the excerpt is stale"));
        assert!(refreshed.complaints[1].starts_with("6: the excerpt is stale"));
    }

    #[test]
    fn shared_indentation_and_other_markers_are_dropped() {
        let code = format!("\n    a\n// {BEGIN} one-more\n\n      b\n// {END} one-more\n    c\n\n");
        let refreshed = refresh(&excerpt(""), &files(&code));
        assert_eq!(refreshed.text, excerpt("a\n\n  b\nc\n"));
    }

    #[test]
    fn an_excerpt_without_a_usable_source_is_reported() {
        let page = excerpt("old\n");
        assert_is_broken(
            &page.replace("a.rs", "b.rs"),
            "a\n",
            "1: b.rs does not exist",
        );
        assert_is_broken(
            &page.replace("one", "1:9"),
            "a\n",
            "1: a.rs has no anchor 1:9",
        );
        assert_is_broken(&page, "\n", "1: anchor one is empty");
        assert_is_broken(&page, "  ```\n", "1: anchor one has a fence");
    }

    #[test]
    fn a_malformed_excerpt_is_reported() {
        assert_is_broken("<!-- excerpt: a.rs -->\n", "a\n", "1: write");
        assert_is_broken(&format!("- {ONE}"), "a\n", "1: write");
        for rest in [
            "",
            "\n```\n```\n",
            "```rust\n",
            "```rust\nprose\n```sh\n```\n",
        ] {
            assert_is_broken(&format!("{ONE}{rest}"), "a\n", "1: a complete fenced block");
        }
    }

    #[test]
    fn an_include_is_reported() {
        assert_is_broken(
            "```rust\n{{#include a.rs:one}}\n```\n",
            "a\n",
            "2: only mdBook",
        );
    }

    fn text(random: &mut fastrand::Rng, parts: &[&str]) -> String {
        let count = random.usize(..12);
        (0..count)
            .map(|_| parts[random.usize(..parts.len())])
            .collect()
    }

    #[test]
    fn a_refresh_changes_exactly_the_excerpts() {
        let example = format!("```text\n{ONE}```\n");
        let inline = format!("Write {FORM}.\n");
        let prose_parts = [
            "prose\n",
            "\n",
            "→ \r\n",
            "```\nls\n```\n",
            &example,
            &inline,
        ];
        let code_parts = ["a\n", "\n", "    é\n", "\t/// ```\n", ONE];
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let code = format!("{{\n{}}}\n", text(&mut random, &code_parts));
            let mut page = String::new();
            let mut expected = String::new();
            let count = random.usize(..4);
            for _ in 0..count {
                let prose = text(&mut random, &prose_parts);
                page += &(excerpt(&text(&mut random, &code_parts)) + &prose);
                expected += &(excerpt(&code) + &prose);
            }
            let refreshed = refresh(&page, &files(&code));
            assert_eq!(refreshed.text, expected, "seed {seed}");
            assert_eq!(refreshed.complaints.len(), count, "seed {seed}");
            let again = refresh(&expected, &files(&code));
            assert!(again.complaints.is_empty(), "seed {seed}");
        }
    }

    #[test]
    fn any_page_is_stable_after_one_refresh() {
        let whole = excerpt("old\n");
        let parts = [
            &whole,
            ONE,
            MARKER,
            FENCE,
            "```\n",
            "```rust\n",
            "\n",
            "\r",
            " ",
            "é",
        ];
        for seed in 0..20_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let files = files(&text(
                &mut random,
                &["é\n", "\n", " ", "\t", "\u{a0}", "`", ONE],
            ));
            let page = text(&mut random, &parts);
            let first = refresh(&page, &files);
            assert!(
                first.text == page || !first.complaints.is_empty(),
                "seed {seed}"
            );
            assert_eq!(refresh(&first.text, &files).text, first.text, "seed {seed}");
        }
    }
}
