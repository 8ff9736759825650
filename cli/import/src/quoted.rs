//! Parses TSV fields with spreadsheet (CSV-style) quoting.
//!
//! A record continues over several lines while a quote is open. Enclosing quotes are removed, and
//! doubled quotes become single ones. Misplaced quotes are rejected, although the underlying CSV
//! parser would tolerate them.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

/// The maximum number of columns. At most three are used, but empty ones may follow.
const COLUMNS_MAX: usize = 64;

/// The use of quotes in one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    /// The field does not start with a quote.
    None,
    /// The field is quoted and contains no quotes.
    Simple,
    /// The field is quoted and contains doubled quotes, which rarely happens by accident.
    Doubled,
    /// The field starts with a quote but is not validly quoted.
    Stray,
}

impl Quoting {
    pub(super) fn of(field: &[u8]) -> Self {
        let Some(rest) = field.strip_prefix(b"\"") else {
            return Self::None;
        };
        let Some(inside) = rest.strip_suffix(b"\"") else {
            return Self::Stray;
        };
        let mut quotes = inside.split(|byte| *byte != b'"').map(<[u8]>::len);
        let mut is_doubled = false;
        let are_pairs = quotes.all(|run| {
            is_doubled |= run > 0;
            run % 2 == 0
        });
        match (are_pairs, is_doubled) {
            (false, _) => Self::Stray,
            (true, true) => Self::Doubled,
            (true, false) => Self::Simple,
        }
    }
}

/// An incremental parser for one record.
pub(super) struct Quoted {
    reader: Reader,
    text: Vec<u8>,
    length: usize,
    ends: [usize; COLUMNS_MAX],
    columns: usize,
}

impl Default for Quoted {
    fn default() -> Self {
        Self {
            reader: ReaderBuilder::new().delimiter(b'\t').build(),
            text: Vec::new(),
            length: 0,
            ends: [0; COLUMNS_MAX],
            columns: 0,
        }
    }
}

impl Quoted {
    /// Starts a new record.
    pub(super) fn clear(&mut self) {
        self.reader.reset();
        (self.length, self.columns) = (0, 0);
    }

    /// Parses the next line, including its terminator. Returns whether the record is complete.
    pub(super) fn take(&mut self, line: &[u8]) -> Result<bool, String> {
        // Removing quotes never makes the text longer.
        self.text.resize(self.length + line.len() + 1, 0);
        let (text, ends) = (
            &mut self.text[self.length..],
            &mut self.ends[self.columns..],
        );
        let (result, read, written, columns) = self.reader.read_record(line, text, ends);
        self.length += written;
        self.columns += columns;
        match (result, &line[read..]) {
            (ReadRecordResult::InputEmpty, _) => Ok(false),
            (ReadRecordResult::Record | ReadRecordResult::End, b"" | b"\n") => Ok(true),
            (ReadRecordResult::Record | ReadRecordResult::End, _) => {
                Err("found a carriage return outside quotes: end lines with LF or CRLF".into())
            }
            _ => Err(format!("found more than {COLUMNS_MAX} fields")),
        }
    }

    /// Returns the parsed fields, after validating their quoting against the original `lines`.
    pub(super) fn fields(&self, lines: &[u8]) -> Result<Vec<&[u8]>, String> {
        let ends = &self.ends[..self.columns];
        let starts = std::iter::once(&0).chain(ends);
        let fields = starts
            .zip(ends)
            .map(|(start, end)| &self.text[*start..*end]);
        let fields: Vec<_> = fields.collect();
        let mut place = 0;
        let mut is_exact = true;
        for field in &fields {
            let quotes = field.iter().filter(|byte| **byte == b'"').count();
            let around = match lines.get(place) {
                Some(b'"') => 2 + quotes,
                _ => 0,
            };
            let end = place + field.len() + around;
            let written = lines.get(place..end);
            is_exact &= written.is_some_and(|field| Quoting::of(field) != Quoting::Stray);
            place = end + 1;
        }
        if is_exact && place == content(lines).len() + 1 {
            Ok(fields)
        } else {
            Err("stray quote: quotes must enclose a field or be doubled".into())
        }
    }
}

/// Strips the final line terminator.
pub(super) fn content(lines: &[u8]) -> &[u8] {
    let line = lines.strip_suffix(b"\n").unwrap_or(lines);
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Result<Vec<String>, String> {
        let mut quoted = Quoted::default();
        // `clear` discards an incomplete record.
        assert_eq!(quoted.take(b"\"open"), Ok(false));
        quoted.clear();
        let (last, before) = lines.split_last().ok_or("no lines")?;
        for line in before {
            assert_eq!(quoted.take(line.as_bytes()), Ok(false), "{line}");
        }
        assert!(quoted.take(last.as_bytes())?, "{last}");
        let lines = lines.concat();
        let fields = quoted.fields(lines.as_bytes())?.into_iter();
        let text = |field| String::from_utf8_lossy(field).into_owned();
        Ok(fields.map(text).collect())
    }

    #[test]
    fn enclosing_quotes_are_removed() {
        for (lines, fields) in [
            (&["\"a\"\t\"{\"\"n\"\":1}\"\n"][..], ["a", "{\"n\":1}"]),
            (&["a\t5\" disk\r\n"], ["a", "5\" disk"]),
            (&["a\t\"one\n", "two\tthree\"\n"], ["a", "one\ntwo\tthree"]),
            (&["\"\"\t\"\"\"\"\n"], ["", "\""]),
        ] {
            assert_eq!(read(lines).as_deref(), Ok(&fields.map(String::from)[..]));
        }
        for wrong in [
            "a\t\"b\" c\n",
            "\"a\"b\tc\n",
            "a\t\"b\"\"\" c\"\n",
            "a\tb\rc\n",
        ] {
            assert!(read(&[wrong]).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn classifies_quoting() {
        for (field, quoting) in [
            ("a\"b\"", Quoting::None),
            ("\"\"", Quoting::Simple),
            ("\"a b\"", Quoting::Simple),
            ("\"a \"\"b\"\"\"", Quoting::Doubled),
            ("\"\"\"\"", Quoting::Doubled),
            ("\"", Quoting::Stray),
            ("\"a\" b", Quoting::Stray),
            ("\"a\" \"b\"", Quoting::Stray),
        ] {
            assert_eq!(Quoting::of(field.as_bytes()), quoting, "{field}");
        }
    }
}
