//! Escapes keys and values for arguments, terminals and TSV files, using `\t`, `\n`, `\r`, `\\` and
//! `\xNN`.
//!
//! [`show`] keeps printable UTF-8 and is used for terminals and files. [`escape`] produces only
//! ASCII and is used for JSON. [`unescape_bytes`] reverses both. Their output never contains tabs, line
//! breaks, terminal control codes, bidirectional controls or invisible characters.

use std::fmt::Write;

/// Escapes everything except printable ASCII.
pub fn escape(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    bytes.iter().for_each(|byte| put(&mut out, *byte));
    out
}

/// Escapes everything except printable UTF-8, so `é` stays `é`.
pub fn show(bytes: &[u8]) -> String {
    if bytes.is_ascii() {
        return escape(bytes);
    }
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for one in chunk.valid().chars() {
            if !one.is_ascii() && is_readable(one, out.is_empty()) {
                out.push(one);
                continue;
            }
            let mut bytes = [0; 4];
            let bytes = one.encode_utf8(&mut bytes).bytes();
            bytes.for_each(|byte| put(&mut out, byte));
        }
        chunk.invalid().iter().for_each(|byte| put(&mut out, *byte));
    }
    out
}

fn put(out: &mut String, byte: u8) {
    match byte {
        b'\t' => out.push_str("\\t"),
        b'\n' => out.push_str("\\n"),
        b'\r' => out.push_str("\\r"),
        b'\\' => out.push_str("\\\\"),
        b' '..=b'~' => out.push(char::from(byte)),
        _ => {
            // Writing to a string cannot fail.
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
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
    let mut bytes = text.iter().copied().enumerate();
    while let Some((position, byte)) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        match bytes.next().ok_or(position)?.1 {
            b't' => out.push(b'\t'),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b'\\' => out.push(b'\\'),
            b'x' => {
                let mut digit = || {
                    let digit = bytes.next().map(|(_, byte)| char::from(byte));
                    digit.and_then(|digit| digit.to_digit(16)).ok_or(position)
                };
                let (high, low) = (digit()?, digit()?);
                out.push((high * 16 + low) as u8);
            }
            _ => return Err(position),
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert!(unescape_bytes(bad.as_bytes()).is_err(), "{bad}");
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
