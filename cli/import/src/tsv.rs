//! The import and export format: one `KEY<TAB>VALUE` line per record, with the escapes of
//! [`yadkv_util::text`]. A key that expires has a third field such as `ttl=60`, in seconds. With `--ttl`, the third field
//! is a bare number, where 0 or nothing means that the key never expires. A spreadsheet's third column is therefore never
//! taken for a TTL by default.
//!
//! The reader transcodes a line, splits it into two fields, removes spreadsheet quotes if the
//! format has them, and unescapes the fields. Lines end with LF or CRLF. Other unescaped bytes are taken
//! literally, except that text must not contain NUL. A record is limited to [`LINE_BYTES_MAX`], and
//! every error carries its line number.
//!
//! A [`Position`] always lies between two records. Its checksum covers the decoded text before it,
//! which for plain UTF-8 is the file's own bytes.

use super::decode::Charset;
use super::quoted::{Quoted, Quoting, content};
use crate::Error;
use bytes::Bytes;
use encoding_rs_rw::MalformedError;
use memchr::{memchr, memchr_iter};
use std::io::{self, BufRead, Read};
use yadkv_util::text;

/// Large enough for any key and value that a store accepts, with every byte escaped.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// Represents the empty key, which would otherwise look like a missing field. It cannot collide
/// with another key, because `\e` is not a valid escape.
const EMPTY_KEY: &str = "\\empty";

/// Begins the third field of a key that expires.
const TTL_LABEL: &str = "ttl=";

/// Formats a record for `raw scan`, as an export does, without the line terminator.
pub fn line(key: &[u8], value: &[u8]) -> String {
    let mut out = Vec::new();
    push_fields(&mut out, key, value);
    String::from_utf8(out).expect("invariant: escaped text is UTF-8")
}

/// A leading quote that could be mistaken for spreadsheet quoting is escaped, so that importing the output is never
/// ambiguous.
fn push_fields(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let push = |out: &mut Vec<u8>, field, looks_quoted| {
        let start = out.len();
        text::push_shown(out, field);
        if looks_quoted {
            out.splice(start..=start, *b"\\x22");
        }
    };
    if key.is_empty() {
        out.extend_from_slice(EMPTY_KEY.as_bytes());
    }
    push(
        out,
        key,
        matches!(Quoting::of(key), Quoting::Simple | Quoting::Doubled),
    );
    out.push(b'\t');
    push(out, value, Quoting::of(value) == Quoting::Doubled);
}

/// The format of an import file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileFormat {
    pub charset: Charset,
    /// True if quotes around fields are spreadsheet quoting instead of data.
    pub quoted: bool,
    pub with_ttl: bool,
    /// The number of lines before the records, such as a title and a header.
    pub skip_lines: u64,
}

impl FileFormat {
    /// Returns the format that `raw export` writes.
    pub fn plain() -> Self {
        Self {
            charset: Charset::UTF_8,
            quoted: false,
            with_ttl: false,
            skip_lines: 0,
        }
    }

    /// Describes the options that change how the text is read. Checkpoints store the result.
    pub fn describe(self) -> String {
        let mut text = format!("{}, quotes removed: {}", self.charset, self.quoted);
        if self.skip_lines > 0 {
            text += &format!(", {} lines skipped", self.skip_lines);
        }
        text
    }
}

/// A read position in the decoded text.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// The number of lines read.
    pub line: u64,
    /// The number of decoded bytes read.
    pub offset: u64,
    sum: crc32fast::Hasher,
}

impl Position {
    /// Returns the CRC-32 of the text before this position.
    pub fn sum(&self) -> u32 {
        self.sum.clone().finalize()
    }

    fn add(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.sum.update(bytes);
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Bytes,
    /// The TTL in seconds, or 0 for none.
    pub ttl_s: u64,
}

impl Record {
    /// Appends the record's line in an export, with its terminator.
    pub fn push_line(&self, out: &mut Vec<u8>, with_ttl: bool) {
        push_fields(out, &self.key, &self.value);
        if with_ttl || self.ttl_s != 0 {
            let label = if with_ttl { "" } else { TTL_LABEL };
            out.extend_from_slice(format!("\t{label}{}", self.ttl_s).as_bytes());
        }
        out.push(b'\n');
    }
}

/// Returns the fields of a line that has no spreadsheet quoting.
pub(super) fn split_at_tabs(line: &[u8]) -> Vec<&[u8]> {
    let mut fields = Vec::new();
    let mut start = 0;
    for tab in memchr_iter(b'\t', line) {
        fields.push(&line[start..tab]);
        start = tab + 1;
    }
    fields.push(&line[start..]);
    fields
}

/// A reader of TSV records.
pub struct Records<'a> {
    reader: Box<dyn BufRead + 'a>,
    name: String,
    form: FileFormat,
    /// The lines of the last record, with their terminators.
    lines: Vec<u8>,
    position: Position,
    quoted: Quoted,
    /// The field count of the first record. Spreadsheets may write empty trailing columns.
    columns: Option<usize>,
}

impl<'a> Records<'a> {
    /// Reads from the start of `reader`. `name` identifies the input in errors.
    pub fn new(reader: impl BufRead + 'a, name: String, form: FileFormat) -> Self {
        Self {
            reader: form.charset.decode(reader),
            name,
            form,
            lines: Vec::new(),
            position: Position::default(),
            quoted: Quoted::default(),
            columns: None,
        }
    }

    /// Returns the position after the last record read.
    pub fn position(&self) -> &Position {
        &self.position
    }

    pub fn form(&self) -> FileFormat {
        self.form
    }

    /// Returns the most recently read lines, even if they failed to parse.
    pub fn lines(&self) -> &[u8] {
        &self.lines
    }

    pub fn is_at_end(&mut self) -> bool {
        self.reader.fill_buf().is_ok_and(<[u8]>::is_empty)
    }

    /// Skips to `offset` without parsing, and sets the line number to `line`.
    pub fn skip(&mut self, line: u64, offset: u64) -> crate::Result {
        let mut left = offset;
        while left > 0 {
            let bytes = self.reader.fill_buf().map_err(Error::reading(&self.name))?;
            if bytes.is_empty() {
                break;
            }
            let count = bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            self.position.add(&bytes[..count]);
            self.reader.consume(count);
            left -= count as u64;
        }
        self.position.line = line;
        Ok(())
    }

    /// Returns the next record, or `None` at the end of the input. Blank lines are skipped.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> crate::Result<Option<Record>> {
        loop {
            let (count, record) = self.read()?;
            self.position.add(&self.lines);
            self.position.line += count;
            if record.is_some() || count == 0 {
                return Ok(record);
            }
        }
    }

    /// Reads one record, or a blank or skipped line. The first result is the number of lines consumed.
    fn read(&mut self) -> crate::Result<(u64, Option<Record>)> {
        self.lines.clear();
        self.quoted.clear();
        let is_skipped = self.position.line < self.form.skip_lines;
        let mut count = 0;
        loop {
            let begin = self.lines.len();
            let read = self.read_line(is_skipped);
            match read.map_err(|reason| Error::NotText(self.locate(&reason)))? {
                0 if count == 0 => return Ok((0, None)),
                0 => return Err(Error::Invalid(self.locate("unterminated quote"))),
                _ => count += 1,
            }
            let is_blank = content(&self.lines).iter().all(|byte| *byte == b' ');
            if begin == 0 && (is_skipped || is_blank) {
                return Ok((count, None));
            }
            let record = match self.completes_record(begin) {
                Ok(false) => continue,
                Ok(true) => self.record(),
                Err(reason) => Err(reason),
            };
            let record = record.map_err(|reason| Error::Invalid(self.locate(&reason)))?;
            return Ok((count, record));
        }
    }

    /// Adds the file's name and the current record's first line to a message.
    fn locate(&self, reason: &str) -> String {
        format!("{}, line {}: {reason}", self.name, self.position.line + 1)
    }

    /// Appends one line to `lines`, and returns its length.
    fn read_line(&mut self, is_skipped: bool) -> Result<usize, String> {
        let begin = self.lines.len();
        let mut limited = (&mut self.reader).take(LINE_BYTES_MAX - begin as u64);
        let read = limited.read_until(b'\n', &mut self.lines);
        let line = &self.lines[begin..];
        // UTF-16 often passes for UTF-8, but each of its tabs and line ends contains a zero byte.
        if self.form.charset != Charset::Bytes && memchr(0, line).is_some() {
            return Err(
                "found a NUL character: for UTF-16 without a byte-order mark, pass --encoding utf-16le or \
                 utf-16be; otherwise escape it as \\x00 (--encoding bytes stores the data unchanged)"
                    .into(),
            );
        }
        // A file whose lines end with a lone CR is a single line, which must not be skipped as a title.
        if (is_skipped || !self.form.quoted) && memchr(b'\r', content(line)).is_some() {
            return Err(
                "found a stray carriage return: end lines with LF or CRLF, and escape a line break in a \
                 value as \\r or \\n"
                    .into(),
            );
        }
        let length = read.map_err(|error| self.describe_failure(&error))?;
        if self.lines.len() as u64 >= LINE_BYTES_MAX {
            return Err(format!("longer than {} MiB", LINE_BYTES_MAX >> 20));
        }
        Ok(length)
    }

    fn describe_failure(&self, error: &io::Error) -> String {
        if MalformedError::wrapped_in(error).is_none() {
            return error.to_string();
        }
        format!(
            "character {} is not valid {}: specify the file's encoding (--encoding windows-1252, utf-16le, …; \
             a byte-order mark overrides it), or escape the byte as \\xNN (--encoding bytes stores the data unchanged)",
            String::from_utf8_lossy(&self.lines).chars().count() + 1,
            self.form.charset
        )
    }

    /// Returns whether the line from `begin` on ends a record, which it does unless a quote is open.
    fn completes_record(&mut self, begin: usize) -> Result<bool, String> {
        let line = &self.lines[begin..];
        // The last line may lack a terminator.
        Ok(!self.form.quoted
            || self.quoted.take(line)?
            || !line.ends_with(b"\n") && self.quoted.take(b"\n")?)
    }

    fn record(&mut self) -> Result<Option<Record>, String> {
        let line = content(&self.lines);
        let fields = if self.form.quoted {
            self.quoted.fields(&self.lines)?
        } else {
            split_at_tabs(line)
        };
        if fields.len() > 1 && fields.iter().all(|field| field.is_empty()) {
            return Ok(None);
        }
        let [key, value, more @ ..] = &fields[..] else {
            let reason = "no tab between key and value: the line is truncated or not a record";
            let other = [(b',', "commas"), (b';', "semicolons")];
            let other = other.iter().find(|(byte, _)| line.contains(byte));
            return Err(other.map_or(reason.into(), |(_, name)| {
                format!("{reason}; if {name} separate the fields, save the file with tabs")
            }));
        };
        let columns = *self.columns.get_or_insert(fields.len());
        let (ttl, more, expected) = match more {
            [ttl, more @ ..] if ttl.starts_with(TTL_LABEL.as_bytes()) => {
                (&ttl[TTL_LABEL.len()..], more, (3, "three"))
            }
            [ttl, more @ ..] if self.form.with_ttl => (*ttl, more, (3, "three")),
            _ => (&[][..], more, (2, "two")),
        };
        if fields.len() > columns.max(expected.0) || more.iter().any(|field| !field.is_empty()) {
            let reason = format!("found {} fields instead of {}", fields.len(), expected.1);
            let hint = match more {
                [third] if !self.form.with_ttl && seconds(third).is_ok() => {
                    ", or pass --ttl if the third is a raw key's TTL"
                }
                _ => "",
            };
            return Err(format!(
                "{reason}: escape a tab in a key or value as \\t{hint}"
            ));
        }
        if key.is_empty() {
            return Err(format!(
                "the key is empty: write {EMPTY_KEY} if that is intended"
            ));
        }
        Ok(Some(Record {
            key: if *key == EMPTY_KEY.as_bytes() {
                Bytes::new()
            } else {
                field(key, "key")?
            },
            value: field(value, "value")?,
            ttl_s: seconds(ttl)?,
        }))
    }
}

/// Parses a TTL in seconds.
fn seconds(text: &[u8]) -> Result<u64, String> {
    let seconds = match std::str::from_utf8(text).map(str::trim) {
        Ok("") => Some(0),
        text => text.ok().and_then(|text| text.parse().ok()),
    };
    seconds.ok_or_else(|| "the TTL is not a whole number of seconds".into())
}

fn field(text: &[u8], name: &str) -> Result<Bytes, String> {
    let bytes = text::unescape_bytes(text).map_err(|position| {
        let help = "use \\t \\n \\r \\\\ or \\xNN";
        format!("bad escape at byte {} of the {name}: {help}", position + 1)
    })?;
    Ok(bytes.into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_util::text::escape;

    fn records(text: &[u8], form: FileFormat) -> Records<'_> {
        Records::new(text, "f.tsv".into(), form)
    }

    fn read_as(text: &[u8], form: FileFormat) -> crate::Result<Vec<Record>> {
        let mut records = records(text, form);
        let mut all = Vec::new();
        while let Some(record) = records.next()? {
            all.push(record);
        }
        assert_eq!(records.position().offset, text.len() as u64);
        assert_eq!(records.position().sum(), crc32fast::hash(text));
        Ok(all)
    }

    fn read(text: &[u8]) -> crate::Result<Vec<Record>> {
        read_as(text, FileFormat::plain())
    }

    #[test]
    fn only_a_key_that_expires_has_a_labelled_third_field() {
        let lines = ["a\t1", "b\tttl=5\tttl=60", "c\tttl=7"];
        let records = read_as(lines.join("\n").as_bytes(), FileFormat::plain()).unwrap();
        assert_eq!(
            Vec::from_iter(records.iter().map(|one| one.ttl_s)),
            [0, 60, 0]
        );
        assert_eq!(
            Vec::from_iter(records.iter().map(|one| exported(one, false))),
            lines
        );
        read_as(b"a\t1\tttl=soon\n", FileFormat::plain()).unwrap_err();
    }

    fn exported(record: &Record, with_ttl: bool) -> String {
        let mut line = Vec::new();
        record.push_line(&mut line, with_ttl);
        assert_eq!(line.pop(), Some(b'\n'));
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn a_bare_number_is_a_ttl_only_on_request() {
        let with_ttl = FileFormat {
            with_ttl: true,
            ..FileFormat::plain()
        };
        let records = read_as(b"a\t1\nb\t2\t60\nc\t3\t\n", with_ttl).unwrap();
        let lines: Vec<_> = records
            .iter()
            .map(|record| exported(record, true))
            .collect();
        assert_eq!(lines, ["a\t1\t0", "b\t2\t60", "c\t3\t0"]);
        for (text, form, reason) in [
            ("a\t1\t60\n", FileFormat::plain(), "pass --ttl"),
            (
                "a\t1\t1.5\n",
                with_ttl,
                "line 1: the TTL is not a whole number",
            ),
            (
                "a\t1\t-1\n",
                with_ttl,
                "line 1: the TTL is not a whole number",
            ),
            ("a\t1\t2\t3\n", with_ttl, "found 4 fields instead of three"),
        ] {
            let message = read_as(text.as_bytes(), form).unwrap_err().to_string();
            assert!(message.contains(reason), "{message}");
        }
    }

    fn record(key: &[u8], value: &[u8]) -> Record {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Record {
            key,
            value,
            ttl_s: 0,
        }
    }

    #[test]
    fn every_byte_of_keys_and_values_survives() {
        let all: Vec<u8> = (0..=255).collect();
        let before = format!("{}\t{}\nk\t\n", escape(&all), escape(&all));
        let expected = [record(&all, &all), record(b"k", b"")];
        assert_eq!(read(before.as_bytes()).unwrap(), expected);
        let form = FileFormat {
            charset: Charset::Bytes,
            ..FileFormat::plain()
        };
        assert_eq!(
            read_as(b"\xff\t\x00\n", form).unwrap(),
            [record(b"\xff", b"\0")]
        );
        for (key, value) in [
            (&all[..], &all[..]),
            (b"", b""),
            (b"\\empty", b"v"),
            (b"\"k\"", b"\"v\""),
            (b"\"", b"\"{\"\"a\"\":1}\""),
            ("\u{feff}é".as_bytes(), " é \"".as_bytes()),
        ] {
            let line = line(key, value) + "\n";
            assert_eq!(
                read(line.as_bytes()).unwrap(),
                [record(key, value)],
                "{line}"
            );
            assert_ne!(
                Quoting::of(line.split('\t').next().unwrap().as_bytes()),
                Quoting::Simple
            );
        }
    }

    #[test]
    fn accepts_all_common_line_endings() {
        let expected = [record(b"a", b"1"), record(b"b", b"")];
        for text in [
            "a\t1\nb\t\n",
            "a\t1\nb\t",
            "a\t1\r\nb\t\r\n",
            "a\t1\r\nb\t\n\r\n\n",
            "\na\t1\n   \n\t\nb\t\n\t\t\n",
            "a\t1\t\nb\t\t\n",
        ] {
            assert_eq!(read(text.as_bytes()).unwrap(), expected, "{text:?}");
            let form = FileFormat {
                quoted: true,
                ..FileFormat::plain()
            };
            assert_eq!(
                read_as(text.as_bytes(), form).unwrap(),
                expected,
                "{text:?}"
            );
        }
    }

    #[test]
    fn errors_include_the_line_number() {
        for (line, reason) in [
            (&b"ab\n"[..], "no tab"),
            (b"a,b\n", "commas"),
            (b"\tb\n", "key is empty"),
            (b"a\tb\tc\td\n", "4 fields"),
            (b"a\tb\t\n", "3 fields"),
            (b"a\tb\rc\n", "carriage return"),
            (b"a\tb\\q\n", "byte 2 of the value"),
            (b"a\\x4\tb\n", "byte 2 of the key"),
            (b"a\tcaf\xe9\n", "character 6 is not valid UTF-8"),
        ] {
            let text = [b"good\tone\n", line].concat();
            let message = read(&text).unwrap_err().to_string();
            assert!(message.starts_with("f.tsv, line 2: "), "{message}");
            assert!(message.contains(reason), "{message}");
        }
        let form = FileFormat {
            quoted: true,
            ..FileFormat::plain()
        };
        let message = read_as(b"a\t\"1\n\nb\t2\n", form).unwrap_err().to_string();
        assert!(message.contains("line 1: unterminated quote"), "{message}");
    }

    #[test]
    fn skipped_text_is_checksummed() {
        let mut all = records(b"broken\na\tb\n", FileFormat::plain());
        all.skip(1, 7).unwrap();
        assert_eq!(all.position().sum(), crc32fast::hash(b"broken\n"));
        assert_eq!(&*all.next().unwrap().unwrap().key, b"a");
        let mut short = records(b"a\tb\n", FileFormat::plain());
        short.skip(9, 100).unwrap();
        assert_eq!(short.position().offset, 4);
    }
}
