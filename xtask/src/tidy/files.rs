//! Checks that every source has a module doc and no markers of unfinished work, and that no test
//! file is left out of its binary.

use super::Source;

pub(super) fn check(source: &Source, complaints: &mut Vec<String>) {
    let path = source.path.display();
    if !source.text.starts_with("//!") {
        complaints.push(format!("{path}: begins without a module doc (//!)"));
    }
    // The markers are split so that this file passes its own check.
    let marks = [
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
        concat!("XX", "X:"),
    ];
    for (number, line) in source.text.lines().enumerate() {
        if let Some(mark) = marks.iter().find(|mark| line.contains(**mark)) {
            complaints.push(format!("{path}:{}: unfinished ({mark})", number + 1));
        }
    }
}

/// Checks the files below each `tests/main.rs`. Cargo ignores one that no module declares, so its
/// tests would pass without running.
pub(super) fn check_tests_are_declared(sources: &[Source], complaints: &mut Vec<String>) {
    let roots = sources
        .iter()
        .filter(|source| source.path.ends_with("tests/main.rs"));
    for root in roots {
        let folder = root.path.with_file_name("");
        let files = sources
            .iter()
            .filter(|source| source.path.starts_with(&folder));
        for file in files.filter(|file| file.path != root.path) {
            let module = if file.path.ends_with("mod.rs") {
                file.path.with_file_name("")
            } else {
                file.path.with_extension("")
            };
            let name = module.file_name().unwrap_or_default().to_string_lossy();
            let declaration = format!("mod {name};");
            let parents = [
                module.with_file_name("main.rs"),
                module.with_file_name("mod.rs"),
            ];
            let is_declared = sources
                .iter()
                .filter(|source| parents.contains(&source.path))
                .flat_map(|parent| parent.text.lines())
                .any(|line| line.ends_with(&declaration) && !line.starts_with("//"));
            if !is_declared {
                complaints.push(format!(
                    "{}: is never compiled; add `{declaration}` to its parent module",
                    file.path.display()
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_doc_is_reported() {
        let source = Source {
            path: "a.rs".into(),
            text: "fn a() {}\n".into(),
        };
        let mut complaints = Vec::new();
        check(&source, &mut complaints);
        assert_eq!(complaints.len(), 1, "{complaints:?}");
    }

    #[test]
    fn a_test_file_that_no_module_declares_is_reported() {
        let sources = [
            ("a/tests/main.rs", "mod folder;\nmod one;\n// mod two;\n"),
            ("a/tests/one.rs", ""),
            ("a/tests/two.rs", ""),
            ("a/tests/folder/mod.rs", "pub(crate) mod three;\n"),
            ("a/tests/folder/three.rs", ""),
            ("a/tests/folder/one.rs", ""),
            ("a/tests/other/mod.rs", ""),
        ]
        .map(|(path, text)| Source {
            path: path.into(),
            text: text.into(),
        });
        let mut complaints = Vec::new();
        check_tests_are_declared(&sources, &mut complaints);
        let paths: Vec<_> = complaints
            .iter()
            .filter_map(|one| one.split(':').next())
            .collect();
        assert_eq!(
            paths,
            [
                "a/tests/two.rs",
                "a/tests/folder/one.rs",
                "a/tests/other/mod.rs"
            ]
        );
    }
}
