//! Converts between user keys and the encoded keys that region boundaries use.
//!
//! ```text
//! key m in API V1                      m
//! key m in API V2, keyspace DEFAULT    encode(r 00 00 00 m)    shown as `raw DEFAULT: m`
//! ```
//!
//! A boundary printed by `--json` can be passed back as an argument: it is recognised and not
//! encoded twice. `proto/README.md` specifies which messages carry which key format.

use crate::commands::ApiVersion;
use crate::error::CliResult;
use crate::text::{show, unescape};
use bytes::Bytes;
use yadkv_proto::codec::{ceil, decode, encode, is_encoded, is_legal_border};

/// The raw and transactional key prefixes of keyspace DEFAULT.
const DEFAULT: [&[u8]; 2] = [b"r\0\0\0", b"x\0\0\0"];

/// Encodes a key argument. Without `api` it is treated as an API V2 key, unless it is already a
/// region boundary.
pub(super) fn key(typed: &str, api: Option<ApiVersion>) -> CliResult<Bytes> {
    let key = unescape(typed)?;
    let is_there = match api {
        Some(api) => api == ApiVersion::V1,
        None => is_boundary(&key),
    };
    Ok(match is_there {
        true => key.into(),
        false => encode(&[DEFAULT[0], &key].concat()),
    })
}

/// Returns whether `key` starts with a keyspace prefix or a complete memcomparable encoding, so
/// that it can only be meant as a region boundary.
fn is_boundary(key: &[u8]) -> bool {
    begins_default(key) || is_encoded(key) || !is_legal_border(key)
}

fn begins_default(key: &[u8]) -> bool {
    DEFAULT.iter().any(|keyspace| key.starts_with(keyspace))
}

/// Formats a region boundary for humans. An unbounded end gives the empty string.
pub(super) fn describe(boundary: &[u8]) -> String {
    // A boundary that is not a valid encoding divides the keys exactly as the next valid encoding
    // does.
    let whole = match begins_default(boundary) {
        true => decode(&ceil(boundary)),
        false => decode(boundary),
    };
    let Ok(key) = whole else {
        return show(boundary);
    };
    let (kind, id, key) = match &key[..] {
        [b'r', 0, high, low, key @ ..] => ("raw", [*high, *low], key),
        [b'x', 0, high, low, key @ ..] => ("transactional", [*high, *low], key),
        key if key.len() > 8 && key.iter().all(|byte| *byte == 0xff) => {
            return "above all keys".into();
        }
        _ => return show(boundary),
    };
    let keyspace = match u16::from_be_bytes(id) {
        0 => "DEFAULT".into(),
        1 if key.is_empty() => return format!("{kind} DEFAULT ends"),
        id => format!("keyspace {id}"),
    };
    match key.is_empty() {
        true => format!("{kind} {keyspace} begins"),
        false => format!("{kind} {keyspace}: {}", show(key)),
    }
}

/// Formats a boundary for humans, given its escaped form from `--json`.
pub(super) fn describe_escaped(shown: &str) -> String {
    unescape(shown).map_or_else(|_| shown.to_owned(), |boundary| describe(&boundary))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::text::escape;

    #[test]
    fn keys_default_to_api_v2_unless_already_encoded() {
        let m = encode(b"r\0\0\0m");
        let shown = escape(&m);
        for (typed, api, expected) in [
            ("m", None, &m[..]),
            ("m", Some(ApiVersion::V2), &m),
            ("m", Some(ApiVersion::V1), b"m"),
            // The formats of `--json` and of `bootstrap.borders`.
            (&shown, None, &m),
            (&shown, Some(ApiVersion::V1), &m),
            (
                &shown,
                Some(ApiVersion::V2),
                &encode(&[b"r\0\0\0", &m[..]].concat()),
            ),
            ("r\\x00\\x00\\x00m", None, b"r\0\0\0m"),
            ("dog\\x00\\x00\\x00\\x00\\x00\\xfa", None, &encode(b"dog")),
            ("raw-keys", None, &encode(b"r\0\0\0raw-keys")),
            ("hex:6d", None, &encode(b"r\0\0\0hex:6d")),
        ] {
            assert_eq!(key(typed, api).unwrap(), expected, "{typed} {api:?}");
        }
    }

    #[test]
    fn boundaries_are_decoded() {
        for (boundary, expected) in [
            (&b""[..], ""),
            (b"m", "m"),
            (b"run\xff", "run\\xff"),
            (b"raw-keys", "raw-keys"),
            (&encode(b"r\0\0\0"), "raw DEFAULT begins"),
            (&encode(b"r\0\0\x01"), "raw DEFAULT ends"),
            (&encode(b"x\0\0\0"), "transactional DEFAULT begins"),
            (&encode("r\0\0\0é\n".as_bytes()), "raw DEFAULT: é\\n"),
            (&encode(b"r\0\0\x07k"), "raw keyspace 7: k"),
            (b"r\0\0\0\x40\0", "raw DEFAULT: @"),
            (&encode(&[0xff; 32]), "above all keys"),
        ] {
            assert_eq!(describe(boundary), expected);
            assert_eq!(describe_escaped(&escape(boundary)), expected);
        }
    }
}
