//! The format of rows.
//!
//! A key is the position, one letter for the kind, and the fields below. Numbers are big-endian and have eight bytes,
//! except the size, which has four. Positions stay below 2^56, so every key begins with a zero byte.
//!
//! | letter | row | rest of the key | value |
//! |---|---|---|---|
//! | `p` | put | revision, create revision, version, lease, size of the value, the user's key | the user's value |
//! | `d` | deletion | revision | [`DeletedKeys`] |
//! | `g` | grant | lease, TTL | none |
//! | `r` | revocation | lease, revision or 0 | none |
//! | `a` | auth | nothing | [`AuthRecord`] |
//! | `h` | head | term | [`StoredHead`](crate::proto::frontpb::StoredHead) |
//!
//! A put's key has all that the index needs, so a front starts without reading values.

use super::head::HeadKey;
use crate::error::Fatal;
use crate::ids::{LeaseId, Position, Revision, Term};
use crate::proto::frontpb::{AuthRecord, DeletedKeys};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;

/// The size of the longest key, apart from the user's key in it.
pub(super) const KEY_OVERHEAD_BYTES: usize = 45;

/// A row other than the head.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    pub(crate) position: Position,
    pub(crate) record: Record,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    Put {
        key: Bytes,
        put: Put,
    },
    /// Deletes all keys from `first` to `last`. Every front derives the same events from its index.
    Deletion {
        revision: Revision,
        first: Bytes,
        last: Bytes,
    },
    Grant {
        lease: LeaseId,
        ttl: i64,
    },
    /// Ends a lease and deletes its keys. It has no revision if there are none.
    Revocation {
        lease: LeaseId,
        revision: Option<Revision>,
    },
    /// A user, a role, its removal, or the switch of authentication. The record always has a kind.
    Auth(Box<AuthRecord>),
}

/// What a put says about its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Put {
    pub(crate) revision: Revision,
    pub(crate) create_revision: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    /// The length of the value.
    pub(crate) size: u32,
}

/// A decoded key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum RowKey {
    Head(HeadKey),
    /// A row that its key describes completely.
    Row(Row),
    /// A row that [`Row::deletion`] completes with its value.
    Deletion {
        position: Position,
        revision: Revision,
    },
    /// A row that [`Row::auth`] completes.
    Auth(Position),
}

fn begin_key(position: Position, letter: u8, user_key_bytes: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEY_OVERHEAD_BYTES + user_key_bytes);
    key.put_u64(position.0);
    key.put_u8(letter);
    key
}

impl RowKey {
    pub(crate) fn of_put(position: Position, put: &Put, user_key: &[u8]) -> Bytes {
        let mut key = begin_key(position, b'p', user_key.len());
        key.put_i64(put.revision.0);
        key.put_i64(put.create_revision.0);
        key.put_i64(put.version);
        key.put_i64(put.lease.0);
        key.put_u32(put.size);
        key.put_slice(user_key);
        key.into()
    }

    pub(crate) fn of_deletion(position: Position, revision: Revision) -> Bytes {
        let mut key = begin_key(position, b'd', 0);
        key.put_i64(revision.0);
        key.into()
    }

    pub(crate) fn of_grant(position: Position, lease: LeaseId, ttl: i64) -> Bytes {
        let mut key = begin_key(position, b'g', 0);
        key.put_i64(lease.0);
        key.put_i64(ttl);
        key.into()
    }

    pub(crate) fn of_revocation(
        position: Position,
        lease: LeaseId,
        revision: Option<Revision>,
    ) -> Bytes {
        let mut key = begin_key(position, b'r', 0);
        key.put_i64(lease.0);
        key.put_i64(revision.map_or(0, |revision| revision.0));
        key.into()
    }

    pub(crate) fn of_auth(position: Position) -> Bytes {
        begin_key(position, b'a', 0).into()
    }

    pub(crate) fn of_head(head: HeadKey) -> Bytes {
        let mut key = begin_key(head.position, b'h', 0);
        key.put_u64(head.term.0);
        key.into()
    }

    pub(crate) fn position(&self) -> Position {
        match self {
            Self::Head(head) => head.position,
            Self::Row(row) => row.position,
            Self::Deletion { position, .. } | Self::Auth(position) => *position,
        }
    }

    pub(crate) fn decode(key: &Bytes) -> Result<Self, Fatal> {
        let decoded = Self::parse(key.clone());
        decoded.ok_or_else(|| Fatal::OtherData(quote(key)))
    }

    fn parse(mut rest: Bytes) -> Option<Self> {
        if rest.first() != Some(&0) {
            return None;
        }
        let position = Position(rest.try_get_u64().ok()?);
        let row = |record| Self::Row(Row { position, record });
        let decoded = match rest.try_get_u8().ok()? {
            b'p' => {
                let put = Put {
                    revision: Revision(rest.try_get_i64().ok()?),
                    create_revision: Revision(rest.try_get_i64().ok()?),
                    version: rest.try_get_i64().ok().filter(|version| *version > 0)?,
                    lease: LeaseId(rest.try_get_i64().ok()?),
                    size: rest.try_get_u32().ok()?,
                };
                let key = std::mem::take(&mut rest);
                row(Record::Put { key, put })
            }
            b'd' => Self::Deletion {
                position,
                revision: Revision(rest.try_get_i64().ok()?),
            },
            b'g' => row(Record::Grant {
                lease: LeaseId(rest.try_get_i64().ok()?),
                ttl: rest.try_get_i64().ok()?,
            }),
            b'r' => {
                let lease = LeaseId(rest.try_get_i64().ok()?);
                let revision = Revision(rest.try_get_i64().ok()?);
                let revision = Some(revision).filter(|revision| revision.0 != 0);
                row(Record::Revocation { lease, revision })
            }
            b'a' => Self::Auth(position),
            b'h' => Self::Head(HeadKey {
                position,
                term: Term(rest.try_get_u64().ok()?),
            }),
            _ => return None,
        };
        rest.is_empty().then_some(decoded)
    }
}

/// Escapes the start of a key for a message.
pub(crate) fn quote(key: &[u8]) -> String {
    key[..key.len().min(100)].escape_ascii().to_string()
}

impl Row {
    pub(crate) fn deletion(
        position: Position,
        revision: Revision,
        value: Bytes,
    ) -> Result<Self, Fatal> {
        let malformed = || Fatal::Corrupt(format!("the deletion at {position} is malformed"));
        let DeletedKeys { first, mut last } =
            DeletedKeys::decode(value).map_err(|_| malformed())?;
        if last.is_empty() {
            last = first.clone();
        }
        if first.is_empty() || last < first {
            return Err(malformed());
        }
        let record = Record::Deletion {
            revision,
            first,
            last,
        };
        Ok(Self { position, record })
    }

    pub(crate) fn auth(position: Position, value: &[u8]) -> Result<Self, Fatal> {
        match AuthRecord::decode(value) {
            Ok(record) if record.kind.is_some() => {
                let record = Record::Auth(Box::new(record));
                Ok(Self { position, record })
            }
            _ => Err(Fatal::Corrupt(format!(
                "the user or role at {position} is malformed"
            ))),
        }
    }

    pub(crate) fn encode_key(&self) -> Bytes {
        let position = self.position;
        match &self.record {
            Record::Put { key, put } => RowKey::of_put(position, put, key),
            Record::Deletion { revision, .. } => RowKey::of_deletion(position, *revision),
            Record::Grant { lease, ttl } => RowKey::of_grant(position, *lease, *ttl),
            Record::Revocation { lease, revision } => {
                RowKey::of_revocation(position, *lease, *revision)
            }
            Record::Auth(_) => RowKey::of_auth(position),
        }
    }

    pub(crate) fn encode_value(&self, users_value: &Bytes) -> Bytes {
        if let Record::Auth(record) = &self.record {
            return record.encode_to_vec().into();
        }
        let Record::Deletion { first, last, .. } = &self.record else {
            return users_value.clone();
        };
        let keys = DeletedKeys {
            first: first.clone(),
            last: if last == first {
                Bytes::new()
            } else {
                last.clone()
            },
        };
        keys.encode_to_vec().into()
    }

    /// Returns about the size of the stored key and value.
    pub(crate) fn bytes(&self) -> usize {
        let variable = match &self.record {
            Record::Put { key, put } => key.len() + put.size as usize,
            Record::Deletion { first, last, .. } => first.len() + last.len(),
            Record::Grant { .. } | Record::Revocation { .. } => 0,
            Record::Auth(record) => record.encoded_len(),
        };
        KEY_OVERHEAD_BYTES + variable
    }
}
