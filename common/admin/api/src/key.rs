//! The text form of keys and region boundaries, which the command line, the console and the logs share.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use yadkv_proto::codec::{ceil, decode};
use yadkv_util::text::{show, unescape_bytes};

/// The raw and transactional key prefixes of keyspace DEFAULT.
const DEFAULT: [&[u8]; 2] = [b"r\0\0\0", b"x\0\0\0"];

/// A key as a client has named it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct UserKey {
    /// The name of its keyspace, or `None` in API V1.
    pub keyspace: Option<String>,
    pub txn: bool,
    /// The key in escaped ASCII, or `None` if the caller may not see it.
    pub key: Option<String>,
    /// True if `key` is only the beginning of a longer key.
    pub is_truncated: bool,
}

impl UserKey {
    /// Formats it as a region boundary is formatted, such as `raw shop: user42`.
    pub fn describe(&self) -> String {
        let kind = if self.txn { "transactional" } else { "raw" };
        let keyspace = self.keyspace.as_deref().unwrap_or("API V1");
        let bytes = self.key.as_ref().map(|key| unescape_bytes(key.as_bytes()));
        match bytes {
            Some(Ok(key)) if self.is_truncated => format!("{kind} {keyspace}: {}…", show(&key)),
            Some(Ok(key)) => format!("{kind} {keyspace}: {}", show(&key)),
            _ => format!("{kind} {keyspace} (key hidden)"),
        }
    }
}

/// Returns whether a key begins with a prefix of keyspace DEFAULT.
pub fn begins_default(key: &[u8]) -> bool {
    DEFAULT.iter().any(|keyspace| key.starts_with(keyspace))
}

/// The names of the keyspaces by id.
pub struct KeyspaceNames(BTreeMap<u32, String>);

impl KeyspaceNames {
    pub fn new(named: impl IntoIterator<Item = (u32, String)>) -> Self {
        Self(
            named
                .into_iter()
                .chain([(0, "DEFAULT".to_owned())])
                .collect(),
        )
    }

    /// Splits a wire key into the name of its keyspace, which is `None` in API V1, and the user key.
    pub fn split<'a>(&self, key: &'a [u8]) -> (Option<String>, &'a [u8]) {
        match key {
            [b'x', 0, high, low, key @ ..] => (
                Some(self.name(u16::from_be_bytes([*high, *low]).into())),
                key,
            ),
            _ => (None, key),
        }
    }

    pub fn name(&self, id: u32) -> String {
        self.0
            .get(&id)
            .cloned()
            .unwrap_or_else(|| format!("keyspace {id}"))
    }

    /// Formats a region boundary for humans. An unbounded end gives the empty string.
    pub fn describe(&self, boundary: &[u8]) -> String {
        // A boundary that is not a valid encoding divides the keys exactly as the next valid encoding
        // does.
        let whole = if begins_default(boundary) {
            decode(&ceil(boundary))
        } else {
            decode(boundary)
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
            key => return format!("transactional API V1: {}", show(key)),
        };
        let id = u32::from(u16::from_be_bytes(id));
        let previous = id.checked_sub(1).and_then(|previous| self.0.get(&previous));
        match (key, previous) {
            ([], Some(name)) if !self.0.contains_key(&id) => format!("{kind} {name} ends"),
            ([], _) => format!("{kind} {} begins", self.name(id)),
            _ => format!("{kind} {}: {}", self.name(id), show(key)),
        }
    }

    /// Formats a boundary for humans, given its escaped form from `--json`.
    pub fn describe_escaped(&self, shown: &str) -> String {
        unescape_bytes(shown.as_bytes())
            .map_or_else(|_| shown.to_owned(), |boundary| self.describe(&boundary))
    }

    /// Formats a row's boundary, which is `None` if PD has redacted it.
    pub fn boundary(&self, shown: Option<&str>) -> String {
        shown.map_or("hidden".into(), |boundary| self.describe_escaped(boundary))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::codec::encode;
    use yadkv_util::text::escape;

    fn names() -> KeyspaceNames {
        KeyspaceNames(
            [(0, "DEFAULT"), (2, "shop"), (3, "blog")]
                .map(|(id, name)| (id, name.to_owned()))
                .into(),
        )
    }

    #[test]
    fn redacted_boundary_differs_from_unbounded() {
        assert_eq!(
            [None, Some("")].map(|shown| names().boundary(shown)),
            ["hidden", ""]
        );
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
            (&encode(b"x\0\0\x02k"), "transactional shop: k"),
            (&encode(b"r\0\0\x03"), "raw blog begins"),
            (&encode(b"r\0\0\x04"), "raw blog ends"),
            (&encode(b"dog"), "transactional API V1: dog"),
            (b"r\0\0\0\x40\0", "raw DEFAULT: @"),
            (&encode(&[0xff; 32]), "above all keys"),
        ] {
            assert_eq!(names().describe(boundary), expected);
            assert_eq!(names().describe_escaped(&escape(boundary)), expected);
        }
    }
}
