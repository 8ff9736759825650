//! Checks that every source has a module doc and no markers of unfinished work.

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
}
