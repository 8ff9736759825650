//! Detects the format of an import file and validates it before anything is written.
//!
//! The encoding is that of the byte-order mark, or else `--encoding` or UTF-8, and is never guessed. Every
//! record is parsed. If any field starts with a quote, the file is parsed again with spreadsheet
//! quoting, and the two results decide:
//!
//! | quoted fields | could be an export | decision |
//! |---|---|---|
//! | all fields, or some that contain doubled quotes or tabs | no | Remove the quotes. |
//! | some values, containing neither | yes | Keep the quotes as data. |
//! | any other case | | Fail and ask for `--quotes`. |
//!
//! The output of `raw export` is therefore never silently imported as different bytes. For a long
//! stream, only the buffered beginning is examined.

use super::decode::Charset;
use super::heading::{Heading, Objection};
use super::quoted::{Quoting, content};
use super::source::Source;
use super::tsv::{FileFormat, Record, Records, split_at_tabs};
use crate::Error;
use bytes::Bytes;
use encoding_rs::Encoding;
use std::io::BufRead;
use yadkv_util::text::show;

/// The user's choices, which replace detection.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// The name of the file's encoding, or `bytes` to take the data unchanged.
    pub encoding: Option<String>,
    pub quotes: Option<Quotes>,
    /// The number of lines before the records. Without it, a file that seems to have such lines is refused.
    pub skip_lines: Option<u64>,
}

/// Returns the reason why the cluster would not take a record.
pub type Check<'a> = &'a dyn Fn(&Record) -> Result<(), String>;

/// The treatment of quotes around fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quotes {
    /// The quotes are data.
    Keep,
    /// The quotes are spreadsheet quoting.
    Remove,
}

/// The result of format detection.
#[derive(Debug)]
pub struct Detected {
    pub form: FileFormat,
    /// The size of the decoded text that was examined.
    pub bytes: u64,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// Examines a whole file, or the beginning of a stream.
pub fn find(
    source: &Source,
    name: &str,
    overrides: &Overrides,
    with_ttl: bool,
    check: Check<'_>,
) -> crate::Result<Detected> {
    let mut reader = source.peek().map_err(Error::reading(name))?;
    let beginning = reader.fill_buf().map_err(Error::reading(name))?;
    let bom = Encoding::for_bom(beginning);
    let named = overrides
        .encoding
        .as_deref()
        .map(Charset::named)
        .transpose()?;
    let charset = match (named, bom) {
        (Some(Charset::Bytes), _) => Charset::Bytes,
        (_, Some((encoding, _))) => Charset::Known(encoding),
        (named, None) => named.unwrap_or(Charset::UTF_8),
    };
    let plain = FileFormat {
        charset,
        quoted: false,
        with_ttl,
        skip_lines: overrides.skip_lines.unwrap_or(0),
    };
    let mut seen = TrialParse::through(source, name, plain, check)?;
    seen.is_sorted &= charset == Charset::UTF_8 && bom.is_none() && plain.skip_lines == 0;
    let in_quotes = || {
        TrialParse::through(
            source,
            name,
            FileFormat {
                quoted: true,
                ..plain
            },
            check,
        )
    };
    let (seen, quoted) = match (overrides.quotes, &seen.first) {
        (Some(Quotes::Remove), _) => (in_quotes()?, true),
        (Some(Quotes::Keep), _) | (None, None) => (seen, false),
        (None, Some(_)) => choose(seen, in_quotes()?, name)?,
    };
    // Skipping only a title does not say that the header after it is data.
    let heading = seen
        .heading
        .filter(|found| found.has_header || overrides.skip_lines.is_none());
    let heading = heading.filter(|_| overrides.skip_lines != Some(0));
    let heading = heading.map(|found| Error::Invalid(found.reason));
    if let Some(failure) = seen.failure.or(seen.refusal).or(heading) {
        return Err(failure);
    }
    Ok(Detected {
        form: FileFormat { quoted, ..plain },
        bytes: seen.bytes,
        notes: seen.notes,
    })
}

/// The result of parsing the input in one candidate format.
struct TrialParse {
    bytes: u64,
    /// The first parse error.
    failure: Option<Error>,
    /// The first record that the cluster would not take. It says nothing about the format.
    refusal: Option<Error>,
    heading: Option<Objection>,
    /// The line number and text of the first field that starts with a quote.
    first: Option<(u64, String)>,
    is_all_quoted: bool,
    /// True if a quoted field contains doubled quotes.
    is_doubled: bool,
    is_ascii: bool,
    /// True if the key order and line endings match those of an export.
    is_sorted: bool,
    notes: Vec<String>,
}

impl TrialParse {
    fn through(
        source: &Source,
        name: &str,
        form: FileFormat,
        check: Check<'_>,
    ) -> crate::Result<Self> {
        let mut seen = Self {
            bytes: 0,
            failure: None,
            refusal: None,
            heading: None,
            first: None,
            is_all_quoted: true,
            is_doubled: false,
            is_ascii: true,
            is_sorted: true,
            notes: Vec::new(),
        };
        let reader = source.peek().map_err(Error::reading(name))?;
        let mut records = Records::new(reader, name.to_owned(), form);
        let mut last: Option<Bytes> = None;
        let mut is_ended = true;
        let mut heading = Heading::default();
        loop {
            let next = records.next();
            if !records.lines().is_empty() {
                is_ended = records.lines().ends_with(b"\n");
                let line = records.position().line + u64::from(next.is_err());
                seen.take(records.lines(), line);
            }
            match next {
                Ok(Some(record)) => {
                    let line = records.position().line;
                    heading.add(&record, line);
                    if let (None, Err(reason)) = (&seen.refusal, check(&record)) {
                        seen.refusal =
                            Some(Error::Invalid(format!("{name}, line {line}: {reason}")));
                    }
                    seen.is_sorted &= last.as_ref() < Some(&record.key);
                    last = Some(record.key);
                }
                Ok(None) => break,
                // The last record may continue beyond the buffered part of the stream.
                Err(_) if !source.is_complete() && records.is_at_end() => break,
                Err(Error::Invalid(reason)) if heading.is_empty() => {
                    let line = records.position().line + 1;
                    let advice = format!("if it is a title or a header, pass --skip-lines {line}");
                    seen.failure = Some(Error::Invalid(format!("{reason}; {advice}")));
                    break;
                }
                Err(failure) => {
                    seen.failure = Some(failure);
                    break;
                }
            }
        }
        seen.bytes = records.position().offset;
        seen.heading = heading.objection(name);
        if heading.is_empty() && form.skip_lines > 0 {
            seen.notes.push(format!(
                "{name} has no records after the {} skipped lines",
                form.skip_lines
            ));
        }
        if !is_ended && source.is_complete() {
            seen.is_sorted = false;
            let line = records.position().line;
            seen.notes.push(format!(
                "{name} ends without a line break: line {line} is treated as complete; check it if the file may be truncated"
            ));
        }
        Ok(seen)
    }

    /// Records how the fields of one record are quoted.
    fn take(&mut self, lines: &[u8], number: u64) {
        self.is_ascii &= lines.is_ascii();
        self.is_sorted &= !lines.ends_with(b"\r\n");
        for field in split_at_tabs(content(lines)) {
            let quoting = Quoting::of(field);
            self.is_all_quoted &= matches!(quoting, Quoting::Simple | Quoting::Doubled);
            self.is_doubled |= quoting == Quoting::Doubled;
            if quoting != Quoting::None && self.first.is_none() {
                self.first = Some((number, truncated(field)));
            }
        }
    }
}

/// Returns the start of a field, for messages.
fn truncated(field: &[u8]) -> String {
    const BYTES_MAX: usize = 40;
    match field.get(..BYTES_MAX) {
        Some(beginning) if field.len() > BYTES_MAX => show(beginning) + "…",
        _ => show(field),
    }
}

/// Chooses between the two parses. The flag is true if the quotes are to be removed.
fn choose(plain: TrialParse, quoted: TrialParse, name: &str) -> crate::Result<(TrialParse, bool)> {
    let (line, field) = plain.first.clone().unwrap_or_default();
    let is_evident = plain.is_all_quoted || plain.is_doubled;
    let is_quoting = match (&plain.failure, &quoted.failure) {
        // The parse that gets further is more likely right, so report its error.
        (Some(_), Some(_)) => Some(quoted.bytes > plain.bytes),
        (Some(_), None) => Some(true),
        (None, Some(_)) if !is_evident => Some(false),
        (None, Some(_)) => None,
        (None, None) => match (is_evident, plain.is_sorted) {
            (true, could_be_export) => (!could_be_export || !plain.is_ascii).then_some(true),
            (false, could_be_export) => could_be_export.then_some(false),
        },
    };
    match is_quoting {
        Some(true) => Ok((quoted, true)),
        Some(false) => {
            let mut plain = plain;
            let kept = "and other fields keep their quotes: use --quotes remove to strip them";
            plain
                .notes
                .push(format!("{name}, line {line}: {field} {kept}"));
            Ok((plain, false))
        }
        None => Err(Error::Invalid(format!(
            "{name}, line {line}: {field}: the quotes could be data or spreadsheet quoting: pass --quotes keep \
             or --quotes remove"
        ))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn found(text: &[u8], quotes: Option<Quotes>) -> crate::Result<Detected> {
        let overrides = Overrides {
            quotes,
            ..Overrides::default()
        };
        find(
            &Source::stream(std::io::Cursor::new(text.to_vec())).unwrap(),
            "f",
            &overrides,
            false,
            &|_| Ok(()),
        )
    }

    #[test]
    fn a_title_or_header_is_refused_with_the_lines_to_skip() {
        let skipping = |text: &str, lines| {
            let overrides = Overrides {
                skip_lines: Some(lines),
                ..Overrides::default()
            };
            let source = Source::stream(std::io::Cursor::new(text.to_owned())).unwrap();
            find(&source, "f", &overrides, false, &|_| Ok(()))
        };
        for (text, lines) in [
            ("Prices\t\na\t1\n", Some(1)),
            ("Key\tValue\na\t\n", Some(1)),
            ("Prices\t\nMay\t\n\t\nkey\tvalue\na\t1\n", Some(4)),
            ("a\t\nb\t\n", None),
            ("a\t\nb\t1\nc\t\n", None),
            ("a\t1\nkey\tvalue\n", None),
        ] {
            let result = found(text.as_bytes(), None);
            if let Some(lines) = lines {
                let refusal = result.unwrap_err().to_string();
                assert!(
                    refusal.contains(&format!("--skip-lines {lines} ")),
                    "{refusal}"
                );
                skipping(text, lines).unwrap();
                skipping(text, 0).unwrap();
            } else {
                assert_eq!(result.unwrap().notes, [""; 0], "{text:?}");
            }
        }
        skipping("Prices\t\nkey\tvalue\na\t1\n", 1).unwrap_err();
        skipping("key\tvalue\na\t\nb\t1\n", 1).unwrap();
        let refusal = found(b"\nPrices\na\t1\n", None).unwrap_err().to_string();
        assert!(refusal.ends_with("pass --skip-lines 2"), "{refusal}");
    }

    #[test]
    fn detects_spreadsheet_quoting() {
        // Each case is a file and whether its quotes are removed. `None` means ambiguous.
        for (text, quoted) in [
            ("a\t1\n", Some(false)),
            ("a\t5\" disk\n", Some(false)),
            // An export of JSON strings, one of which contains quotes.
            ("a\t\"one\"\nb\t\"say \\\\\"two\\\\\"\"\n", Some(false)),
            ("a\t\"one\"\nb\t\"\n", Some(false)),
            // Spreadsheet output.
            ("b\t\"{\"\"n\"\":1}\"\na\t2\n", Some(true)),
            ("a\t\"{\"\"n\"\":1}\"\r\nb\t2\r\n", Some(true)),
            ("a\t\"{\"\"n\"\":1}\"\nb\té\n", Some(true)),
            ("\"b\"\t\"1\"\n\"a\"\t\"2\"\n", Some(true)),
            ("a\t\"one\ntwo\"\nb\t2\n", Some(true)),
            ("a\t\"one\ttwo\"\nb\t2\n", Some(true)),
            // Ambiguous files.
            ("a\t\"{\"\"n\"\":1}\"\nb\t2\n", None),
            ("\"a\"\t\"1\"\n\"b\"\t\"2\"\n", None),
            ("b\t\"one\"\na\t2\n", None),
            ("a\t\"one\"\r\nb\t2\r\n", None),
            ("\u{feff}a\t\"one\"\nb\t2\n", None),
            ("b\t\"{\"\"n\"\":1}\"\na\t\"two\" \n", None),
        ] {
            match (found(text.as_bytes(), None), quoted) {
                (Ok(found), Some(quoted)) => assert_eq!(found.form.quoted, quoted, "{text}"),
                (Err(failure), None) => {
                    let message = failure.to_string();
                    assert!(
                        message.contains("f, line 1: ") && message.contains("--quotes"),
                        "{message}"
                    );
                }
                (found, _) => panic!("{text}: {found:?}"),
            }
            let kept = found(text.as_bytes(), Some(Quotes::Keep));
            assert!(kept.is_err() || !kept.unwrap().form.quoted);
        }
        let removed = found(b"a\t\"1\"\nb\t2\n", Some(Quotes::Remove));
        assert!(removed.unwrap().form.quoted);
        let message = found(b"a\t\"1\n\"\nb\t\\q\n", None)
            .unwrap_err()
            .to_string();
        assert!(message.contains("line 3: bad escape"), "{message}");
    }

    #[test]
    fn an_incomplete_last_line_is_noted_or_refused() {
        let plain = found(b"a\t1\nb\t2\n", None).unwrap();
        assert_eq!(
            (plain.form, plain.bytes, plain.notes.len()),
            (FileFormat::plain(), 8, 0)
        );
        assert_eq!(found(b"a\t1", None).unwrap().notes.len(), 1);
        assert_eq!(found(b"", None).unwrap().bytes, 0);
        assert!(found(b"a\t1\nb", None).is_err());
    }

    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Validates a file, and returns its records as an export would write them.
    fn imported(bytes: &[u8], encoding: Option<&str>, skip_lines: u64) -> crate::Result<String> {
        let overrides = Overrides {
            encoding: encoding.map(String::from),
            quotes: None,
            skip_lines: Some(skip_lines),
        };
        let source = Source::stream(std::io::Cursor::new(bytes.to_vec())).unwrap();
        let form = find(&source, "f", &overrides, false, &|_| Ok(()))?.form;
        // The small buffer splits characters across reads.
        let reader = std::io::BufReader::with_capacity(3, bytes);
        let mut records = Records::new(reader, "f".into(), form);
        let mut text = Vec::new();
        while let Some(record) = records.next()? {
            record.push_line(&mut text, false);
        }
        Ok(String::from_utf8(text).unwrap())
    }

    #[test]
    fn the_byte_order_mark_or_else_the_option_selects_the_encoding() {
        let text = "é\t€\n";
        let marked = format!("\u{feff}{text}");
        for (bytes, encoding) in [
            (text.into(), None),
            (marked.clone().into(), None),
            (marked.clone().into(), Some("windows-1252")),
            (utf_16(&marked, u16::to_le_bytes), None),
            (utf_16(&marked, u16::to_be_bytes), None),
            (utf_16(text, u16::to_le_bytes), Some("utf-16le")),
            (b"\xe9\t\x80\n".into(), Some("windows-1252")),
        ] {
            assert_eq!(imported(&bytes, encoding, 0).unwrap(), text, "{bytes:?}");
        }
        assert!(imported(text.as_bytes(), Some("latin-99"), 0).is_err());
    }

    #[test]
    fn a_file_that_is_not_lines_of_text_is_refused_with_the_cause() {
        for (bytes, cause) in [
            (
                utf_16("a\t1\nb\t2\n", u16::to_le_bytes),
                "--encoding utf-16le",
            ),
            (utf_16("a\t1\nb\t2\n", u16::to_be_bytes), "utf-16be"),
            (utf_16("é\t1\n", u16::to_le_bytes), "utf-16le"),
            (b"a\t1\rb\t2\r".into(), "end lines with LF or CRLF"),
            (b"a\t\"1\"\rb\t2\r".into(), "end lines with LF or CRLF"),
            (b"\xff\xfea\0b".into(), "character 2 is not valid UTF-16LE"),
        ] {
            for skip_lines in [0, 1] {
                let message = imported(&bytes, None, skip_lines).unwrap_err().to_string();
                assert!(message.contains(cause), "{message}");
                assert!(!message.contains("--skip-lines"), "{message}");
            }
        }
    }

    #[test]
    fn a_character_may_cross_the_end_of_the_head_but_not_be_malformed() {
        // The head of 16 MiB ends after the first byte of an é.
        let text = format!("k\t{}\n", "é".repeat(500)).repeat(17_000);
        assert!(!text.is_char_boundary(16 << 20));
        assert!(found(text.as_bytes(), None).is_ok());
        assert!(found(&[b"k\t\xff\xff\n", text.as_bytes()].concat(), None).is_err());
    }

    #[test]
    fn only_the_head_of_a_long_stream_is_examined() {
        let line = "k\tvalue\n";
        let mut text = line.repeat((17 << 20) / line.len());
        text.push_str("no record\n");
        let source = Source::stream(std::io::Cursor::new(text)).unwrap();
        assert!(!source.is_complete());
        let found = find(&source, "f", &Overrides::default(), false, &|_| Ok(())).unwrap();
        assert_eq!((found.form, found.notes.len()), (FileFormat::plain(), 0));
    }
}
