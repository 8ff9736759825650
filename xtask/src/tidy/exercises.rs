//! Checks that the edits which the tutorial's exercises ask for still fit the code.
//!
//! An edit is a `diff` block of four lines. `xtask/scripts/test-exercises` applies it and runs the
//! tests, which takes too long for every change.
//!
//! ```text
//! --- the file's path
//! @@ text that occurs once in the file
//! -the old text, at its first occurrence after that
//! +the new text
//! ```

use std::collections::BTreeMap;

pub(super) fn check(files: &BTreeMap<String, String>, complaints: &mut Vec<String>) {
    let pages = files
        .iter()
        .filter(|(path, _)| path.starts_with("docs/tutorial/"));
    for (path, text) in pages {
        for edit in text.split("```diff\n--- ").skip(1) {
            if let Err(message) = check_edit(edit, files) {
                complaints.push(format!("{path}: the exercise is stale: {message}"));
            }
        }
    }
}

fn check_edit(edit: &str, files: &BTreeMap<String, String>) -> Result<(), String> {
    let mut lines = edit.lines();
    let mut next = |prefix: &str| {
        let line = lines.next().and_then(|line| line.strip_prefix(prefix));
        line.ok_or_else(|| format!("its edit lacks a line that starts with {prefix}"))
    };
    let file = next("")?;
    let context = next("@@ ")?;
    let old = next("-")?;
    next("+")?;
    next("```")?;
    let source = files
        .get(file)
        .ok_or_else(|| format!("{file} does not exist"))?;
    let parts: Vec<&str> = source.split(context).collect();
    let [_, after] = parts[..] else {
        return Err(format!("{file} must have `{context}` exactly once"));
    };
    if !after.contains(old) {
        return Err(format!("{file} has no `{old}` after `{context}`"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "```diff\n--- a.rs\n@@ fn a\n-old\n+new\n```\n";

    fn is_accepted(page: &str, source: &str) -> bool {
        let files = BTreeMap::from([
            ("docs/tutorial/one.md".into(), page.into()),
            ("a.rs".into(), source.into()),
        ]);
        let mut complaints = Vec::new();
        check(&files, &mut complaints);
        complaints.is_empty()
    }

    #[test]
    fn an_edit_must_name_one_place() {
        assert!(is_accepted(PAGE, "fn a() { old }"));
        assert!(!is_accepted(PAGE, "old fn a() {}"));
        assert!(!is_accepted(PAGE, "fn b() { old }"));
        assert!(!is_accepted(PAGE, "fn a() { old } fn a() { old }"));
        assert!(!is_accepted(
            &PAGE.replace("a.rs", "b.rs"),
            "fn a() { old }"
        ));
        assert!(!is_accepted(&PAGE.replace("+new\n", ""), "fn a() { old }"));
    }
}
