//! Recognises the title and the header row of a spreadsheet, which are valid records.

use crate::tsv::Record;
use yadkv_util::text::show;

/// The number of records at the start of a file that can be titles.
const TITLES_MAX: u64 = 5;
/// The bytes of a key that a refusal shows.
const SHOWN_BYTES_MAX: usize = 40;

/// Looks at the records of a file in order.
#[derive(Default)]
pub(super) struct Heading {
    records: u64,
    /// The first record and the last line of those at the start that have no value.
    titles: Option<Suspect>,
    /// A record after them that names the columns.
    header: Option<Suspect>,
    has_values: bool,
    /// True if empty values are part of the data.
    has_later_empty_value: bool,
}

/// The reason why the first lines may not be data.
pub(super) struct Objection {
    pub(super) reason: String,
    /// False if there are only records without a value.
    pub(super) has_header: bool,
}

struct Suspect {
    first_line: u64,
    last_line: u64,
    key: String,
}

impl Heading {
    /// Takes a record that ends in `line`.
    pub(super) fn add(&mut self, record: &Record, line: u64) {
        self.records += 1;
        let suspect = || Suspect {
            first_line: line,
            last_line: line,
            key: show(&record.key[..record.key.len().min(SHOWN_BYTES_MAX)]),
        };
        let reads =
            |field: &[u8], word: &str| field.trim_ascii().eq_ignore_ascii_case(word.as_bytes());
        if !record.value.is_empty() {
            if !self.has_values && reads(&record.key, "key") && reads(&record.value, "value") {
                self.header = Some(suspect());
            }
            self.has_values = true;
        } else if self.has_values || self.records > TITLES_MAX {
            self.has_later_empty_value = true;
        } else {
            self.titles.get_or_insert_with(suspect).last_line = line;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns the reason to refuse a file that seems to begin with lines that are not data.
    pub(super) fn objection(&self, name: &str) -> Option<Objection> {
        let are_titles = self.header.is_some() || (self.has_values && !self.has_later_empty_value);
        let titles = self.titles.as_ref().filter(|_| are_titles);
        let first = titles.or(self.header.as_ref())?;
        let last_line = self.header.as_ref().or(titles)?.last_line;
        let kind = if titles.is_some() { "title" } else { "header" };
        let reason = format!(
            "{name}, line {}: \"{}\" looks like a {kind}: pass --skip-lines {last_line} to leave it out, or \
             --skip-lines 0 to import it as a key",
            first.first_line, first.key
        );
        Some(Objection {
            reason,
            has_header: self.header.is_some(),
        })
    }
}
