//! The text form of keys in settings and error messages.

use bytes::{BufMut, Bytes, BytesMut};
use std::fmt::Write;

/// Formats a key as text, with `\xNN` for backslashes and unprintable bytes.
pub fn escape(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len()), |mut text, byte| {
            match byte {
                b'\\' => write!(text, "\\x{byte:02x}"),
                0x21..=0x7e => write!(text, "{}", char::from(*byte)),
                _ => write!(text, "\\x{byte:02x}"),
            }
            .expect("writing to a String cannot fail");
            text
        })
}

/// Parses `hex:` followed by digits, or text with `\xNN` and `\\` escapes.
pub fn parse(text: &str) -> Result<Bytes, String> {
    if let Some(digits) = text.strip_prefix("hex:") {
        if digits.len() % 2 != 0 {
            return Err(format!("{text} has an odd number of digits"));
        }
        let pairs = digits.as_bytes().chunks(2);
        return pairs
            .map(|pair| hex_byte(pair).ok_or(format!("{text} is not hexadecimal")))
            .collect();
    }
    let mut out = BytesMut::new();
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let (byte, after) = match (first, after) {
            (b'\\', [b'\\', after @ ..]) => (b'\\', after),
            (b'\\', [b'x', high, low, after @ ..]) => match hex_byte(&[*high, *low]) {
                Some(byte) => (byte, after),
                None => return Err(format!("{text} has a bad \\xNN")),
            },
            (b'\\', _) => return Err(format!("{text} has a \\ without xNN or \\")),
            (byte, after) => (*byte, after),
        };
        out.put_u8(byte);
        rest = after;
    }
    Ok(out.freeze())
}

fn hex_byte(pair: &[u8]) -> Option<u8> {
    let text = std::str::from_utf8(pair).ok()?;
    let digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    digits.then(|| u8::from_str_radix(text, 16).ok()).flatten()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(4096) })]

        #[test]
        fn text_round_trips(key in prop::collection::vec(any::<u8>(), 0..20)) {
            prop_assert_eq!(parse(&escape(&key)).unwrap(), Bytes::from(key));
        }
    }

    #[test]
    fn malformed_text_is_rejected() {
        assert_eq!(parse("hex:6b35").unwrap(), &b"k5"[..]);
        assert!(parse("hex:6b3").is_err() && parse("hex:zz").is_err() && parse("a\\q").is_err());
    }
}
