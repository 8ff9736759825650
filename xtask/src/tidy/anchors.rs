//! Finds the named anchors that enclose the code which the manual shows.

use std::collections::{BTreeMap, BTreeSet};

/// The anchor markers, split so that this file contains none.
pub(super) const BEGIN: &str = concat!("ANCHOR", ":");
pub(super) const END: &str = concat!("ANCHOR", "_END:");

/// Returns a source's anchor names, and checks that each begins and ends once.
pub(super) fn names(path: &str, text: &str, complaints: &mut Vec<String>) -> BTreeSet<String> {
    let mut ended: BTreeMap<String, bool> = BTreeMap::new();
    for (line, text) in (1..).zip(text.lines()) {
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

/// Returns the lines that an anchor encloses, without the markers of other anchors.
pub(super) fn enclosed<'a>(text: &'a str, name: &str) -> Option<Vec<&'a str>> {
    let mut lines = text.lines();
    lines.find(|line| named(line, BEGIN) == Some(name))?;
    let mut enclosed = Vec::new();
    for line in lines {
        if named(line, END) == Some(name) {
            return Some(enclosed);
        }
        if named(line, BEGIN).is_none() && named(line, END).is_none() {
            enclosed.push(line);
        }
    }
    None
}

/// Returns the anchor name after `mark`, if the line has one.
fn named<'a>(line: &'a str, mark: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(mark)?;
    let rest = rest.trim_start();
    let belongs = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    let end = rest.find(|letter| !belongs(letter)).unwrap_or(rest.len());
    (end > 0).then_some(&rest[..end])
}
