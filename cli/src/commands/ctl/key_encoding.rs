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
use crate::text::unescape;
use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use yadkv_admin_api::key::{KeyspaceNames, begins_default};
use yadkv_proto::codec::{is_encoded, is_legal_border};
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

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
        Ok(self.space.wire_key(&unescape(typed)?))
    }

    /// Returns a key argument as region boundaries have it.
    pub(super) fn routing_key(&self, typed: &str) -> CliResult<Bytes> {
        let key = unescape(typed)?;
        if !self.args.is_given() && is_boundary(&key) {
            return Ok(key.into());
        }
        Ok(self.space.routing_key(&key))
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

/// Fetches the names of the keyspaces. If that fails, they are shown by id.
pub(super) async fn keyspace_names(pd: &Endpoints) -> KeyspaceNames {
    let all = pd_api::keyspaces(pd).await.unwrap_or_default();
    KeyspaceNames::new(all.iter().map(|one| (one.id, one.name.clone())))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::text::escape;
    use yadkv_proto::codec::encode;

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
}
