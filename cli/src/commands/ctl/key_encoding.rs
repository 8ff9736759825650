//! Converts between user keys and the encoded keys that region boundaries use.
//!
//! ```text
//! raw key m in API V1                      m
//! transactional key m in API V1            encode(m)
//! raw key m in keyspace DEFAULT            encode(r 00 00 00 m)    shown as `raw DEFAULT: m`
//! transactional key m in keyspace 7, shop  encode(x 00 00 07 m)    shown as `transactional shop: m`
//! ```
//!
//! A boundary printed by `--json` can be passed back as an argument: it is recognised and not
//! encoded twice. `proto/README.md` specifies which messages carry which key format.

use super::pd_api;
use crate::commands::ApiVersion;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::text::{show, unescape};
use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use std::collections::BTreeMap;
use yadkv_client::DEFAULT_KEYSPACE;
use yadkv_proto::codec::{ceil, decode, encode, is_encoded, is_legal_border};
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

/// The raw and transactional key prefixes of keyspace DEFAULT.
const DEFAULT: [&[u8]; 2] = [b"r\0\0\0", b"x\0\0\0"];

/// Flags that say in which key space the keys of a command lie.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub(super) struct SpaceArgs {
    /// Set the API version of the keys; the default is v2. Without any of these flags, a key may also be a
    /// region boundary as `ctl region --json` prints it.
    #[arg(long, value_enum)]
    pub(super) api: Option<ApiVersion>,
    /// Use this API V2 keyspace instead of DEFAULT, also if it is disabled.
    #[arg(long, value_name = "NAME")]
    pub(super) keyspace: Option<String>,
    /// Use the transactional keys instead of the raw ones. Locks and MVCC versions always do.
    #[arg(long)]
    pub(super) txn: bool,
}

/// The key space of a command's keys.
pub(super) struct UserSpace {
    space: Space,
    args: SpaceArgs,
}

impl SpaceArgs {
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub(super) async fn resolve(&self, pd: &Endpoints) -> CliResult<UserSpace> {
        let keyspace = match (self.api, &self.keyspace) {
            (Some(ApiVersion::V1), Some(_)) => {
                bail!("API V1 has no keyspaces: omit either --keyspace or --api v1");
            }
            (Some(ApiVersion::V1), None) => None,
            (_, None) => Some(0),
            (_, Some(name)) => Some(pd_api::keyspace(pd, name).await?.id),
        };
        Ok(UserSpace {
            space: Space {
                keyspace,
                txn: self.txn,
            },
            args: self.clone(),
        })
    }

    /// Resolves the transactional key space, with or without `--txn`.
    pub(super) async fn resolve_txn(&self, pd: &Endpoints) -> CliResult<UserSpace> {
        Self {
            txn: true,
            ..self.clone()
        }
        .resolve(pd)
        .await
    }
}

impl UserSpace {
    /// Returns a key argument as requests carry it.
    pub(super) fn wire_key(&self, typed: &str) -> CliResult<Bytes> {
        let prefix = self.space.keyspace.map(|id| {
            let [_, high, middle, low] = id.to_be_bytes();
            [if self.space.txn { b'x' } else { b'r' }, high, middle, low]
        });
        Ok(prefix
            .into_iter()
            .flatten()
            .chain(unescape(typed)?)
            .collect())
    }

    /// Returns a key argument as region boundaries have it.
    pub(super) fn routing_key(&self, typed: &str) -> CliResult<Bytes> {
        let key = unescape(typed)?;
        let is_verbatim = match self.space.keyspace {
            None => !self.space.txn || key.is_empty(),
            Some(_) => !self.args.is_given() && is_boundary(&key),
        };
        Ok(if is_verbatim {
            key.into()
        } else {
            encode(&self.wire_key(typed)?)
        })
    }

    /// Returns the routing keys of a range. An empty end is that of the key space.
    pub(super) fn range(&self, start: &str, end: &str) -> CliResult<KeyRange> {
        let end = if end.is_empty() {
            self.all().end
        } else {
            self.routing_key(end)?
        };
        Ok(KeyRange::new(self.routing_key(start)?, end))
    }

    /// Returns the keyspace id, or `None` in API V1.
    pub(super) fn keyspace(&self) -> Option<u32> {
        self.space.keyspace
    }

    pub(super) fn all(&self) -> KeyRange {
        self.space.routing_range()
    }
}

/// Returns whether `key` starts with a keyspace prefix or a complete memcomparable encoding, so
/// that it can only be meant as a region boundary.
fn is_boundary(key: &[u8]) -> bool {
    begins_default(key) || is_encoded(key) || !is_legal_border(key)
}

fn begins_default(key: &[u8]) -> bool {
    DEFAULT.iter().any(|keyspace| key.starts_with(keyspace))
}

/// The names of the keyspaces by id.
pub(super) struct KeyspaceNames(BTreeMap<u32, String>);

impl KeyspaceNames {
    /// Fetches the names. Without them, as from PD's first release, keyspaces are shown by id.
    pub(super) async fn load(pd: &Endpoints) -> Self {
        let all = pd_api::keyspaces(pd).await.unwrap_or_default();
        let named = all.iter().map(|one| (one.id, one.name.clone()));
        Self(named.chain([(0, DEFAULT_KEYSPACE.to_owned())]).collect())
    }

    /// Splits a wire key into the name of its keyspace, which is `None` in API V1, and the user key.
    pub(super) fn split<'a>(&self, key: &'a [u8]) -> (Option<String>, &'a [u8]) {
        match key {
            [b'x', 0, high, low, key @ ..] => (
                Some(self.name(u16::from_be_bytes([*high, *low]).into())),
                key,
            ),
            _ => (None, key),
        }
    }

    fn name(&self, id: u32) -> String {
        self.0
            .get(&id)
            .cloned()
            .unwrap_or_else(|| format!("keyspace {id}"))
    }

    /// Formats a region boundary for humans. An unbounded end gives the empty string.
    pub(super) fn describe(&self, boundary: &[u8]) -> String {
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
    pub(super) fn describe_escaped(&self, shown: &str) -> String {
        unescape(shown).map_or_else(|_| shown.to_owned(), |boundary| self.describe(&boundary))
    }

    /// Formats a row's boundary, which is `None` if PD has redacted it.
    pub(super) fn boundary(&self, shown: Option<&str>) -> String {
        shown.map_or("hidden".into(), |boundary| self.describe_escaped(boundary))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::text::escape;

    fn space(keyspace: Option<u32>, txn: bool, api: Option<ApiVersion>) -> UserSpace {
        UserSpace {
            space: Space { keyspace, txn },
            args: SpaceArgs {
                api,
                keyspace: None,
                txn,
            },
        }
    }

    fn names() -> KeyspaceNames {
        KeyspaceNames(
            [(0, "DEFAULT"), (2, "shop"), (3, "blog")]
                .map(|(id, name)| (id, name.to_owned()))
                .into(),
        )
    }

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
            let keyspace = (api != Some(ApiVersion::V1)).then_some(0);
            let key = space(keyspace, false, api).routing_key(typed);
            assert_eq!(key.unwrap(), expected, "{typed} {api:?}");
        }
    }

    #[test]
    fn a_range_stays_in_its_key_space() {
        let range = |space: UserSpace, start, end| space.range(start, end).unwrap();
        let (v1, v2) = (Some(ApiVersion::V1), Some(ApiVersion::V2));
        assert_eq!(
            range(space(Some(7), true, v2), "a", ""),
            KeyRange::new(encode(b"x\0\0\x07a"), encode(b"x\0\0\x08"))
        );
        assert_eq!(
            range(space(Some(7), false, v2), "", "z"),
            KeyRange::new(encode(b"r\0\0\x07"), encode(b"r\0\0\x07z"))
        );
        assert_eq!(
            range(space(None, true, v1), "", "z"),
            KeyRange::new("", encode(b"z"))
        );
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
