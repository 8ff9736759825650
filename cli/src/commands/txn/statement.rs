//! The syntax of `yadkv txn shell`: one statement per line.
//!
//! A key is one word, or is quoted if it contains spaces or is empty. The value of `put` is the rest of the line after one
//! space or tab. Quotes in a value are ordinary characters, so JSON needs no escaping. Keys and values use the escapes of
//! [`crate::text`].
//!
//! `put`, a space and any line that `txn scan` prints store exactly the pair that was printed. A line that has two plausible
//! meanings is refused, because a wrong guess would silently overwrite data.

use crate::error::CliResult;
use crate::text::{show, unescape};
use anyhow::anyhow;
use yadkv_client::Isolation;
use yadkv_proto::key::KeyRange;

const QUOTES: [char; 2] = ['"', '\''];

/// One parsed line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Statement {
    Blank,
    Exit,
    Help,
    Begin(Isolation),
    Commit,
    Rollback,
    Access(Access),
    DeleteRange(KeyRange),
    Checksum(KeyRange),
    Size(KeyRange),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counting {
    Add,
    Min,
    Max,
}

/// A statement that reads or writes keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access {
    Get(Vec<u8>),
    Put(Vec<u8>, Vec<u8>),
    PutWithTtl {
        key: Vec<u8>,
        value: Vec<u8>,
        ttl_s: u64,
    },
    Count {
        counting: Counting,
        key: Vec<u8>,
        number: i64,
    },
    Delete(Vec<u8>),
    Scan {
        start: Vec<u8>,
        end: Vec<u8>,
        limit: Option<usize>,
    },
}

/// Formats a key so that [`parse`] reads it back as one word.
pub(super) fn show_key(key: &[u8]) -> String {
    let text = show(key).replace(' ', "\\x20");
    match key.first() {
        None => "\"\"".to_owned(),
        Some(quote @ (b'"' | b'\'')) => format!("\\x{quote:02x}{}", &text[1..]),
        Some(_) => text,
    }
}

/// Parses one line, with or without its line ending.
pub(super) fn parse(line: &[u8]) -> CliResult<Statement> {
    let line = decode(line)?.trim_start();
    let (verb, rest) = split_word(line);
    let statement = match verb {
        "" => return Ok(Statement::Blank),
        "help" => return Ok(Statement::Help),
        "get" => return Ok(Statement::Access(Access::Get(only_key(verb, rest)?))),
        "delete" => return Ok(Statement::Access(Access::Delete(only_key(verb, rest)?))),
        "begin" => return isolation(rest).map(Statement::Begin),
        "put" => return put(rest).map(|(key, value)| Statement::Access(Access::Put(key, value))),
        "put-ttl" => return put_with_ttl(rest).map(Statement::Access),
        "add" => return count(Counting::Add, verb, rest),
        "min" => return count(Counting::Min, verb, rest),
        "max" => return count(Counting::Max, verb, rest),
        "scan-prefix" => {
            let KeyRange { start, end } = KeyRange::prefix(only_key(verb, without_flags(rest)?)?);
            return Ok(Statement::Access(Access::Scan {
                start: start.into(),
                end: end.into(),
                limit: None,
            }));
        }
        "delete-prefix" => {
            return deletion(KeyRange::prefix(only_key(verb, without_flags(rest)?)?));
        }
        "delete-range" => return deletion(range(verb, rest)?),
        "checksum" => return range(verb, rest).map(Statement::Checksum),
        "size" => return range(verb, rest).map(Statement::Size),
        "scan" => return scan(rest).map(Statement::Access),
        "exit" | "quit" => Statement::Exit,
        "commit" => Statement::Commit,
        "rollback" => Statement::Rollback,
        _ => {
            return refuse(format!(
                "{verb:?} is not a statement: try begin, get KEY, put KEY VALUE, delete KEY, scan, commit, rollback or help"
            ));
        }
    };
    match rest.trim() {
        "" => Ok(statement),
        extra => refuse(format!("{verb} takes no arguments: remove {extra:?}")),
    }
}

fn isolation(text: &str) -> CliResult<Isolation> {
    match text.trim() {
        "snapshot" => Ok(Isolation::Snapshot),
        "" | "serializable" => Ok(Isolation::Serializable),
        other => refuse(format!(
            "{other:?} is not an isolation level: write begin, begin snapshot or begin serializable"
        )),
    }
}

fn refuse<T>(reason: impl Into<String>) -> CliResult<T> {
    Err(anyhow!(reason.into()))
}

/// Returns the text of a line without a byte order mark and without its line ending.
fn decode(line: &[u8]) -> CliResult<&str> {
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] = line {
        return refuse("the input looks like UTF-16 or binary data: save it as UTF-8");
    }
    let text = str::from_utf8(line).or_else(|error| {
        let position = error.valid_up_to() + 1;
        refuse(format!(
            "byte {position} is not UTF-8: save the input as UTF-8, or write the byte as \\xNN"
        ))
    })?;
    let text = text.trim_start_matches('\u{feff}');
    let text = text.trim_end_matches(['\r', '\n']);
    if text.contains('\r') {
        return refuse(
            "the line contains a carriage return: end lines with LF or CRLF, and write \\r inside a key or value",
        );
    }
    Ok(text)
}

/// Splits `text` before its first white space.
fn split_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()))
}

/// A key and the text that follows it.
struct Key<'a> {
    bytes: Vec<u8>,
    is_quoted: bool,
    rest: &'a str,
}

/// Reads the next key, if the line has one.
fn next_key(text: &str) -> CliResult<Option<Key<'_>>> {
    let text = text.trim_start();
    if text.is_empty() {
        return Ok(None);
    }
    let quoted = quoted(text)?;
    let (key, rest) = quoted.unwrap_or_else(|| split_word(text));
    Ok(Some(Key {
        bytes: unescape(key)?,
        is_quoted: quoted.is_some(),
        rest,
    }))
}

/// Returns the text between the quotes and the text after them, or `None` if `text` does not start with a quoted key.
fn quoted(text: &str) -> CliResult<Option<(&str, &str)>> {
    let Some(quote) = text.chars().next().filter(|first| QUOTES.contains(first)) else {
        return Ok(None);
    };
    let escape = format!("\\x{:02x}", u32::from(quote));
    let Some((inner, rest)) = text[1..].split_once(quote) else {
        return refuse(format!(
            "the quote {quote} before the key is not closed: close it, or write it as {escape} if it is part of the key"
        ));
    };
    let ends_word = rest.chars().next().is_none_or(char::is_whitespace);
    match (ends_word, inner.contains(char::is_whitespace)) {
        (true, false) if !inner.is_empty() => refuse(format!(
            "the quotes in {quote}{inner}{quote} may or may not be part of the key: write {inner} or {escape}{inner}{escape}"
        )),
        (true, _) => Ok(Some((inner, rest))),
        (false, true) => refuse(format!(
            "text follows the closing quote of the key: add a space, or write a quote inside the key as {escape}"
        )),
        // A word such as "a":1 can only be meant literally.
        (false, false) => Ok(None),
    }
}

fn only_key(verb: &str, text: &str) -> CliResult<Vec<u8>> {
    match next_key(text)? {
        Some(key) if key.rest.trim().is_empty() => Ok(key.bytes),
        Some(_) => refuse(format!(
            "{verb} takes one key: put a key that contains spaces in quotes"
        )),
        None => refuse(format!("the key is missing: write {verb} KEY")),
    }
}

fn count(counting: Counting, verb: &str, text: &str) -> CliResult<Statement> {
    let key = next_key(text)?;
    let number = key.as_ref().and_then(|key| key.rest.trim().parse().ok());
    match (key, number) {
        (Some(key), Some(number)) => Ok(Statement::Access(Access::Count {
            counting,
            key: key.bytes,
            number,
        })),
        _ => refuse(format!(
            "write {verb} KEY NUMBER, with a signed 64-bit integer"
        )),
    }
}

fn put_with_ttl(text: &str) -> CliResult<Access> {
    let (seconds, rest) = split_word(text.trim_start());
    let Ok(ttl_s) = seconds.parse() else {
        return refuse(format!(
            "the TTL {seconds:?} is not a number: write put-ttl SECONDS KEY VALUE"
        ));
    };
    let (key, value) = put(rest)?;
    Ok(Access::PutWithTtl { key, value, ttl_s })
}

fn deletion(range: KeyRange) -> CliResult<Statement> {
    if range.start.is_empty() || range.end.is_empty() {
        return refuse(
            "the range has an open end: name both bounds, or use `yadkv txn delete-range` with --from-start or --to-end",
        );
    }
    Ok(Statement::DeleteRange(range))
}

fn range(verb: &str, text: &str) -> CliResult<KeyRange> {
    match bounds(text)? {
        (range, "") => Ok(range),
        (_, extra) => refuse(format!("{verb} takes only START and END: remove {extra:?}")),
    }
}

/// Returns the key and the value.
fn put(text: &str) -> CliResult<(Vec<u8>, Vec<u8>)> {
    let Some(key) = next_key(text)? else {
        return refuse("the key is missing: write put KEY VALUE");
    };
    let mut rest = key.rest.chars();
    let (separator, value) = (rest.next(), rest.as_str());
    if value.contains('\t') {
        return refuse(
            "it is unclear whether the tab ends the key or is part of the value: separate them by one space or one tab, \
             put a key that contains spaces in quotes, and write \\t inside a value",
        );
    }
    match separator {
        Some('\t') => {}
        Some(' ') if !value.trim().is_empty() => {}
        Some(' ') | None => {
            return refuse(
                "the value is missing: write put KEY VALUE, or a tab after the key for an empty value",
            );
        }
        Some(other) => {
            return refuse(format!(
                "the key is followed by the white space U+{:04X}: replace it by a space, or put the key in quotes",
                u32::from(other)
            ));
        }
    }
    // `txn scan` prints a tab, so its lines are not affected.
    let is_ttl_flag = |word: &str| word == "--ttl" || word.starts_with("--ttl=");
    if separator == Some(' ')
        && (key.bytes == b"--ttl" || value.split(' ').rev().take(2).any(is_ttl_flag))
    {
        return refuse(
            "--ttl would be stored as text: write put-ttl SECONDS KEY VALUE, or its first dash as \\x2d",
        );
    }
    // The empty key is exempt because `txn scan` has no other way to print it.
    if key.is_quoted && !key.bytes.is_empty() && value.starts_with(QUOTES) {
        return refuse(
            "only keys can be quoted, so the quotes would become part of the value: remove them, or write the first as \\x22 or \\x27",
        );
    }
    Ok((key.bytes, unescape(value)?))
}

/// Refuses a flag of the command line where a range is expected. As a key, it would select a range that nobody has meant.
fn without_flags(text: &str) -> CliResult<&str> {
    match text.split_whitespace().find(|word| word.starts_with("--")) {
        Some(flag) => refuse(format!(
            "statements take no flags such as {flag}: use scan-prefix or delete-prefix, or write a key's first dash as \\x2d"
        )),
        None => Ok(text),
    }
}

/// Reads up to two keys, and returns the text after them.
fn bounds(text: &str) -> CliResult<(KeyRange, &str)> {
    let mut text = without_flags(text)?;
    let mut bound = || -> CliResult<Vec<u8>> {
        let Some(key) = next_key(text)? else {
            return Ok(Vec::new());
        };
        text = key.rest;
        Ok(key.bytes)
    };
    let range = KeyRange::new(bound()?, bound()?);
    Ok((range, text.trim()))
}

fn scan(text: &str) -> CliResult<Access> {
    let (KeyRange { start, end }, rest) = bounds(text)?;
    let limit = match rest {
        "" => None,
        limit => Some(limit.parse().or_else(|_| {
            refuse(format!(
                "the limit {limit:?} is not a number: write scan [START [END [LIMIT]]]"
            ))
        })?),
    };
    Ok(Access::Scan {
        start: start.into(),
        end: end.into(),
        limit,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::print_stdout)]
mod tests {
    use super::*;
    use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};

    fn access(line: &str) -> Access {
        match parse(line.as_bytes()) {
            Ok(Statement::Access(access)) => access,
            other => panic!("{line:?}: {other:?}"),
        }
    }

    #[test]
    fn put_separates_key_and_value() {
        for (line, key, value) in [
            ("put ada 10\n", "ada", "10"),
            ("  put   ada 10\r\n", "ada", "10"),
            ("put b  two  spaces ", "b", " two  spaces "),
            (r#"put k {"a": "b c"}"#, "k", r#"{"a": "b c"}"#),
            (r#"put k "json string""#, "k", r#""json string""#),
            ("put it's Bob's", "it's", "Bob's"),
            (r#"put "a":1 x"#, r#""a":1"#, "x"),
            (r"put a\x20b c\td\\", "a b", "c\td\\"),
            ("put ada\t10", "ada", "10"),
            ("put\tada\t 10 ", "ada", " 10 "),
            ("put ada\t\r\n", "ada", ""),
            (r#"put "a b" c"#, "a b", "c"),
            ("put 'a \"b\"'\tc d", "a \"b\"", "c d"),
            (r#"put "" c"#, "", "c"),
            ("\u{feff}put é ü", "é", "ü"),
        ] {
            assert_eq!(
                access(line),
                Access::Put(key.into(), value.into()),
                "{line:?}"
            );
        }
    }

    #[test]
    fn the_other_statements_take_the_same_keys() {
        assert_eq!(access("get\t\"a b\" "), Access::Get("a b".into()));
        assert_eq!(access(r"delete \x22a"), Access::Delete("\"a".into()));
        for (line, start, end, limit) in [
            ("scan", "", "", None),
            ("scan a ", "a", "", None),
            ("scan \"\"\t'a b'  5", "", "a b", Some(5)),
        ] {
            let (start, end) = (start.into(), end.into());
            assert_eq!(access(line), Access::Scan { start, end, limit });
        }
        assert_eq!(parse(b" \t\r\n").unwrap(), Statement::Blank);
        for (line, isolation) in [
            ("begin\n", Isolation::Serializable),
            ("begin snapshot", Isolation::Snapshot),
            (" begin\tserializable \r\n", Isolation::Serializable),
        ] {
            assert_eq!(parse(line.as_bytes()).unwrap(), Statement::Begin(isolation));
        }
        assert_eq!(parse(b"commit\t\r\n").unwrap(), Statement::Commit);
    }

    #[test]
    fn ambiguous_and_malformed_lines_are_refused_with_the_cause() {
        let cases: [(&[u8], &str); 28] = [
            (b"delete-range --prefix tmp/", "no flags"),
            (b"delete-range a --to-end", "no flags"),
            (b"scan --prefix a", "no flags"),
            (b"put a 1 --ttl 5", "put-ttl"),
            (b"put --ttl 5 a 1", "put-ttl"),
            (b"add a 1.5", "write add KEY NUMBER"),
            (b"put-ttl a 60 b", "not a number"),
            (b"delete-range a", "open end"),
            (b"delete-prefix \"\"", "open end"),
            (b"checksum a b c", "only START and END"),
            (b"put New York\t10", "unclear whether the tab"),
            (b"put a\t\t10", "unclear whether the tab"),
            (b"put a", "value is missing"),
            (b"put a  ", "value is missing"),
            (b"put", "key is missing"),
            (b"put \"a b c", "not closed"),
            (b"put \"a b\"c d", "follows the closing quote"),
            (b"delete \"a\"", r"write a or \x22a\x22"),
            (b"put \"a b\" \"c d\"", "only keys can be quoted"),
            (b"put a\xc2\xa0b c", "U+00A0"),
            (b"put a 1\rput b 2\r", "carriage return"),
            (b"put a \xe9", "byte 7 is not UTF-8"),
            (b"\xff\xfep\0u\0t\0", "UTF-16"),
            (b"put a C:\\Users", "bad escape"),
            (b"get a b", "takes one key"),
            (b"scan a b 1 2", "not a number"),
            (b"begin serial", "not an isolation level"),
            (b"commit now", "takes no arguments"),
        ];
        for (line, cause) in cases {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(cause), "{}: {error}", line.escape_ascii());
        }
    }

    /// Returns up to five pieces, most of which mean something to the parser.
    fn random_bytes(random: &mut impl FnMut() -> usize) -> Vec<u8> {
        let pieces = " |\t|\r|\n|\"|'|\\|\\x|a|é|\u{a0}|\u{3000}|\u{85}|\u{feff}|\u{301}|\0";
        let pieces: Vec<&str> = pieces.split('|').collect();
        let count = random() % 6;
        let piece = |_| match pieces.get(random() % (pieces.len() + 3)) {
            Some(piece) => piece.as_bytes().to_vec(),
            None => vec![random() as u8],
        };
        (0..count).flat_map(piece).collect()
    }

    #[test]
    fn any_pair_that_scan_prints_is_read_back() {
        let given = std::env::var("SEED").map(|seed| seed.parse().unwrap());
        let seed: u64 = given.unwrap_or_else(|_| RandomState::new().hash_one(()));
        println!("SEED={seed}");
        let mut hasher = DefaultHasher::new();
        let mut random = || {
            hasher.write_u64(seed);
            hasher.finish() as usize
        };
        for _ in 0..50_000 {
            let (key, value) = (random_bytes(&mut random), random_bytes(&mut random));
            let delete = format!("delete {}\n", show_key(&key));
            assert_eq!(access(&delete), Access::Delete(key.clone()), "{delete:?}");
            let put = format!("put {}\t{}\n", show_key(&key), show(&value));
            assert_eq!(
                access(&put),
                Access::Put(key.clone(), value.clone()),
                "{put:?}"
            );
            // Unescaped bytes may be refused, but they must not panic the parser.
            let _ = parse(&[b"put ", &key[..], &value].concat());
        }
    }

    #[test]
    fn no_character_ends_a_printed_key() {
        for character in (0..=0x0010_ffff)
            .filter_map(char::from_u32)
            .filter(|one| one.is_whitespace())
        {
            let key = format!("a{character}b").into_bytes();
            assert_eq!(access(&format!("get {}", show_key(&key))), Access::Get(key));
        }
    }
}
