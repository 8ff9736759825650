//! Escapes keys and values for arguments, terminals and TSV files, using `\t`, `\n`, `\r`, `\\` and
//! `\xNN`.
//!
//! [`show`] keeps printable UTF-8 and is used for terminals and files. [`escape`] produces only
//! ASCII and is used for JSON. [`unescape_bytes`] reverses both. Their output never contains tabs, line
//! breaks, terminal control codes, bidirectional controls or invisible characters.

use std::sync::OnceLock;

/// This many bytes are checked together, and copied at once if none needs an escape.
const BLOCK_BYTES: usize = 16;

/// The text of one byte, padded so that every copy has the same length.
#[derive(Clone, Copy)]
struct Escaped {
    text: [u8; 4],
    padding: u8,
}

static ESCAPED: [Escaped; 256] = {
    let mut table = [Escaped::of(0); 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = Escaped::of(byte as u8);
        byte += 1;
    }
    table
};

impl Escaped {
    const fn of(byte: u8) -> Self {
        let digits = b"0123456789abcdef";
        let high = digits[byte as usize / 16];
        let low = digits[byte as usize % 16];
        let (text, padding) = match byte {
            b'\t' => (*b"\\t  ", 2),
            b'\n' => (*b"\\n  ", 2),
            b'\r' => (*b"\\r  ", 2),
            b'\\' => (*b"\\\\  ", 2),
            _ if is_plain(byte) => ([byte; 4], 3),
            _ => ([b'\\', b'x', high, low], 0),
        };
        Self { text, padding }
    }
}

const fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && byte != b'\\'
}

/// Escapes everything except printable ASCII.
pub fn escape(bytes: &[u8]) -> String {
    let mut out = Vec::with_capacity(bytes.len());
    push_escaped(&mut out, bytes);
    String::from_utf8(out).expect("invariant: escapes are ASCII")
}

/// Escapes everything except printable UTF-8, so `é` stays `é`.
pub fn show(bytes: &[u8]) -> String {
    let mut out = Vec::with_capacity(bytes.len());
    push_shown(&mut out, bytes);
    String::from_utf8(out).expect("invariant: only whole characters are kept")
}

/// Appends the text that [`show`] returns.
pub fn push_shown(out: &mut Vec<u8>, bytes: &[u8]) {
    let mut pushed = 0;
    if !bytes.is_ascii() {
        for (start, pair) in bytes.windows(2).enumerate() {
            // Only such a pair begins a character of several bytes.
            let may_begin = (pair[0] >= 0xC0) & (pair[1] & 0xC0 == 0x80);
            if may_begin && let Some(kept) = readable_at(bytes, start) {
                push_escaped(out, &bytes[pushed..start]);
                out.extend_from_slice(kept);
                pushed = start + kept.len();
            }
        }
    }
    push_escaped(out, &bytes[pushed..]);
}

fn push_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for block in bytes.chunks(BLOCK_BYTES) {
        // Unlike `all`, this has no branch, and compiles to a few vector instructions.
        if block.iter().fold(true, |all, byte| all & is_plain(*byte)) {
            out.extend_from_slice(block);
            continue;
        }
        for byte in block {
            let escaped = ESCAPED[usize::from(*byte)];
            out.extend_from_slice(&escaped.text);
            out.truncate(out.len() - usize::from(escaped.padding));
        }
    }
}

/// Returns the bytes of the character that begins at `start`, if it is valid and printable.
fn readable_at(bytes: &[u8], start: usize) -> Option<&[u8]> {
    /// The answers for the Basic Multilingual Plane, in pages of 256 characters.
    static PAGES: [OnceLock<[bool; 256]>; 256] = [const { OnceLock::new() }; 256];
    let encoded = bytes.get(start..start + bytes[start].leading_ones() as usize)?;
    let one = std::str::from_utf8(encoded).ok()?.chars().next()?;
    let code = one as usize;
    let is_kept = match PAGES.get(code / 256) {
        Some(page) if start > 0 => {
            let at = |place| char::from_u32((code - code % 256 + place) as u32);
            let is_kept = |place| at(place).is_some_and(|one| is_readable(one, false));
            page.get_or_init(|| std::array::from_fn(is_kept))[code % 256]
        }
        _ => is_readable(one, start == 0),
    };
    is_kept.then_some(encoded)
}

/// Returns whether a character is printable: not a control, bidirectional mark, zero-width
/// character or unusual space.
///
/// This relies on `str::escape_debug`, which accepts a combining mark only after another character.
fn is_readable(one: char, is_first: bool) -> bool {
    let mut text = [b'a'; 5];
    let length = one.encode_utf8(&mut text[1..]).len();
    let text = &text[usize::from(is_first)..=length];
    let shown = std::str::from_utf8(text).map(|text| text.escape_debug().eq(text.chars()));
    shown.unwrap_or(false)
}

/// Decodes escapes in arbitrary bytes. `Err` holds the offset of an invalid escape.
pub fn unescape_bytes(text: &[u8]) -> Result<Vec<u8>, usize> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.first() {
        if *first != b'\\' {
            let plain = memchr::memchr(b'\\', rest).unwrap_or(rest.len());
            out.extend_from_slice(&rest[..plain]);
            rest = &rest[plain..];
            continue;
        }
        let position = text.len() - rest.len();
        let digit = |byte: u8| char::from(byte).to_digit(16).ok_or(position);
        let (byte, length) = match rest[1..] {
            [b't', ..] => (b'\t', 2),
            [b'n', ..] => (b'\n', 2),
            [b'r', ..] => (b'\r', 2),
            [b'\\', ..] => (b'\\', 2),
            [b'x', high, low, ..] => ((digit(high)? * 16 + digit(low)?) as u8, 4),
            _ => return Err(position),
        };
        out.push(byte);
        rest = &rest[length..];
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The definition of [`show`], one character at a time.
    fn show_slowly(bytes: &[u8]) -> String {
        let hex =
            |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
        let mut out = String::new();
        for chunk in bytes.utf8_chunks() {
            for one in chunk.valid().chars() {
                match one {
                    '\t' | '\n' | '\r' | '\\' => out.extend(one.escape_default()),
                    _ if is_readable(one, out.is_empty()) || matches!(one, '"' | '\'') => {
                        out.push(one)
                    }
                    _ => out += &hex(one.to_string().as_bytes()),
                }
            }
            out += &hex(chunk.invalid());
        }
        out
    }

    proptest! {
        #[test]
        fn any_mixture_of_text_and_bytes_is_shown_by_the_definition(
            parts in prop::collection::vec(prop_oneof![
                prop::collection::vec(any::<u8>(), 0..4),
                "[ -~]{0,40}|(?s:.){1,3}|[\u{300}-\u{310}\u{2000}-\u{2030}]".prop_map(String::into_bytes),
            ], 0..12),
        ) {
            let bytes = parts.concat();
            let shown = show(&bytes);
            prop_assert_eq!(&shown, &show_slowly(&bytes));
            prop_assert_eq!(unescape_bytes(shown.as_bytes()), Ok(bytes.clone()));
            prop_assert_eq!(unescape_bytes(escape(&bytes).as_bytes()), Ok(bytes));
        }
    }

    #[test]
    fn every_byte_survives() {
        let all: Vec<u8> = (0..=255).collect();
        let text = escape(&all);
        assert!(text.is_ascii() && !text.contains(['\t', '\n']));
        assert_eq!(unescape_bytes(text.as_bytes()).expect("escaped here"), all);
        assert_eq!(show(&all), text, "none of them is a character");
        assert_eq!(
            unescape_bytes("a\\x41é".as_bytes()).expect("valid"),
            "aAé".as_bytes()
        );
        for bad in ["\\", "\\q", "\\x4", "\\xzz", "\\xé"] {
            assert_eq!(
                unescape_bytes(format!("a\\t{bad}").as_bytes()),
                Err(3),
                "{bad}"
            );
        }
    }

    #[test]
    fn printable_text_is_kept_and_round_trips() {
        for (text, shown) in [
            ("naïve Ωмир 殿 ✅", "naïve Ωмир 殿 ✅"),
            ("\"it's\" \\", "\"it's\" \\\\"),
            ("e\u{301}", "e\u{301}"),
            ("\u{301}", "\\xcc\\x81"),
            ("\u{1b}[31mé", "\\x1b[31mé"),
            ("\u{202e}é", "\\xe2\\x80\\xaeé"),
            ("a\u{200b}\u{2028}\u{feff}b\u{a0}", {
                "a\\xe2\\x80\\x8b\\xe2\\x80\\xa8\\xef\\xbb\\xbfb\\xc2\\xa0"
            }),
            ("\u{85}\u{ad}", "\\xc2\\x85\\xc2\\xad"),
        ] {
            assert_eq!(show(text.as_bytes()), shown);
            assert_eq!(
                unescape_bytes(shown.as_bytes()).expect("shown here"),
                text.as_bytes()
            );
            assert!(escape(text.as_bytes()).is_ascii());
        }
        assert_eq!(show(b"na\xefve \xc3\xa9\xc3"), "na\\xefve é\\xc3");
        for one in (0..=0x0010_ffff).filter_map(char::from_u32) {
            let text = format!("a{one}");
            let back = unescape_bytes(show(text.as_bytes()).as_bytes());
            assert_eq!(back.as_deref(), Ok(text.as_bytes()), "{one:?}");
        }
    }
}
