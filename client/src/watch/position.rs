//! The position of a watch in each part of its range, and its text form.
//!
//! ```text
//! 1-CLUSTER-TS                                      a checkpoint without a range
//! 2-CLUSTER-TS-SPACE-START-END-CHECK                a checkpoint
//! 2c-CLUSTER-PARTS-SPACE-START-END-CHECK            a position inside a catch-up
//! 2s-CLUSTER-PARTS-SPACE-START-END-CHECK            a position inside a snapshot
//! 3-CLUSTER-TS-SPACE-START-END-ISSUED-CHECK         the same three, with `3c` and `3s`
//! ```
//!
//! Numbers and user keys are hexadecimal. `PARTS` is `TS(.KEY.TS)*`, in which a key begins the next part, and
//! timestamp 0 stands for keys that still need their snapshot. `SPACE` is `r` or `x` for raw or transactional
//! keys, followed in API V2 by `ID.HASH` of the keyspace and its name. `CHECK` is the low 32 bits of the XXH3
//! hash of the text before it. A truncated text is therefore invalid, instead of another position.
//!
//! Form 3 adds [`Position::issued`], and its `START` and `END` may be `PREFIX.HASH` ([`Bound`]). A position that needs
//! neither has form 2.

use super::scope::{Bound, Scope, hash};
use bytes::Bytes;
use std::fmt;
use yadkv_proto::space::Space;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) cluster_id: u64,
    /// `None` for a plain cursor, which fits any watch.
    pub(super) scope: Option<Scope>,
    pub(super) stage: Stage,
    /// In key order. The first has an empty key, and a checkpoint has no other.
    pub(super) parts: Vec<Part>,
    /// A timestamp that PD had issued when the consumer got here, or 0. It reveals that the cluster has since been
    /// [returned to a copy](yadkv_proto::pause).
    pub(super) issued: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Checkpoint,
    CatchUp,
    Snapshot,
}

/// The keys from `start` to the next part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) start: Bytes,
    /// All changes up to this timestamp have been delivered. `None` if the keys need a snapshot.
    pub(super) ts: Option<u64>,
}

impl Position {
    pub(super) fn checkpoint(cluster_id: u64, scope: Option<Scope>, ts: u64) -> Self {
        let whole = Part {
            start: Bytes::new(),
            ts: Some(ts),
        };
        Self {
            cluster_id,
            scope,
            stage: Stage::Checkpoint,
            parts: vec![whole],
            issued: 0,
        }
    }

    /// Returns the latest timestamp of any part.
    pub(super) fn latest(&self) -> Option<u64> {
        self.parts.iter().filter_map(|part| part.ts).max()
    }

    /// Accepts only the exact text of a position.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.splitn(9, '-').collect();
        let position = match fields[..] {
            ["1", cluster_id, ts] => Self::checkpoint(number(cluster_id)?, None, number(ts)?),
            [
                tag,
                cluster_id,
                parts,
                space,
                start,
                end,
                ref rest @ ..,
                _check,
            ] => {
                let stage = match tag {
                    "2" | "3" => Stage::Checkpoint,
                    "2c" | "3c" => Stage::CatchUp,
                    "2s" | "3s" => Stage::Snapshot,
                    _ => return None,
                };
                Self {
                    cluster_id: number(cluster_id)?,
                    scope: Some(parse_scope(space, parse_bound(start)?, parse_bound(end)?)?),
                    stage,
                    parts: parse_parts(parts, stage)?,
                    issued: rest.first().map_or(Some(0), |issued| number(issued))?,
                }
            }
            _ => return None,
        };
        // This also compares the check.
        (position.to_string() == text).then_some(position)
    }
}

fn number(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

fn key(digits: &str) -> Option<Bytes> {
    hex::decode(digits).ok().map(Bytes::from)
}

fn parse_bound(text: &str) -> Option<Bound> {
    let (digits, hash) = match text.split_once('.') {
        Some((prefix, hash)) => (prefix, Some(number(hash)?)),
        None => (text, None),
    };
    let key = key(digits)?;
    Some(Bound { key, hash })
}

fn format_bound(bound: &Bound) -> String {
    let digits = hex::encode(&bound.key);
    match bound.hash {
        Some(hash) => format!("{digits}.{hash:016x}"),
        None => digits,
    }
}

fn parse_scope(text: &str, start: Bound, end: Bound) -> Option<Scope> {
    let (mode, keyspace) = text.split_at_checked(1)?;
    let mut scope = Scope {
        space: Space {
            keyspace: None,
            txn: mode == "x",
        },
        name_hash: 0,
        start,
        end,
    };
    if let Some((id, name_hash)) = keyspace.split_once('.') {
        scope.space.keyspace = Some(number(id)?.try_into().ok()?);
        scope.name_hash = number(name_hash)?.try_into().ok()?;
    }
    Some(scope)
}

fn parse_parts(text: &str, stage: Stage) -> Option<Vec<Part>> {
    let mut fields = text.split('.');
    let mut parts = Vec::new();
    let mut start = Bytes::new();
    loop {
        let ts = number(fields.next()?)?;
        let needs_snapshot = ts == 0 && stage == Stage::Snapshot;
        parts.push(Part {
            start: start.clone(),
            ts: (!needs_snapshot).then_some(ts),
        });
        let Some(next) = fields.next() else {
            return Some(parts);
        };
        start = key(next).filter(|next| *next > start && stage != Stage::Checkpoint)?;
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(scope) = &self.scope else {
            let ts = self.latest().unwrap_or(0);
            return write!(formatter, "1-{:016x}-{ts:016x}", self.cluster_id);
        };
        let is_form_3 = self.issued != 0 || scope.start.hash.is_some() || scope.end.hash.is_some();
        let form = if is_form_3 { 3 } else { 2 };
        let stage = match self.stage {
            Stage::Checkpoint => "",
            Stage::CatchUp => "c",
            Stage::Snapshot => "s",
        };
        let mut text = format!("{form}{stage}-{:016x}-", self.cluster_id);
        for part in &self.parts {
            if !part.start.is_empty() {
                text += &format!(".{}.", hex::encode(&part.start));
            }
            text += &format!("{:016x}", part.ts.unwrap_or(0));
        }
        text += if scope.space.txn { "-x" } else { "-r" };
        if let Some(id) = scope.space.keyspace {
            text += &format!("{id:x}.{:08x}", scope.name_hash);
        }
        text += &format!(
            "-{}-{}-",
            format_bound(&scope.start),
            format_bound(&scope.end)
        );
        if is_form_3 {
            text += &format!("{:016x}-", self.issued);
        }
        write!(formatter, "{text}{:08x}", hash(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn texts_are_pinned() {
        let scope = Scope {
            space: Space {
                keyspace: Some(10),
                txn: true,
            },
            name_hash: hash("team"),
            start: Bound::whole("a/".into()),
            end: Bound::whole("a0".into()),
        };
        let mut position = Position::checkpoint(42, Some(scope), 7);
        assert_eq!(
            position.to_string(),
            "2-000000000000002a-0000000000000007-xa.3b25b2d0-612f-6130-567fb38b"
        );
        position.stage = Stage::Snapshot;
        position.parts.push(Part {
            start: "a/k".into(),
            ts: None,
        });
        assert_eq!(
            position.to_string(),
            "2s-000000000000002a-0000000000000007.612f6b.0000000000000000-xa.3b25b2d0-612f-6130-f4f264d9"
        );
        position.issued = 8;
        position.scope.as_mut().expect("a cursor").end.hash = Some(9);
        assert_eq!(
            position.to_string(),
            "3s-000000000000002a-0000000000000007.612f6b.0000000000000000-xa.3b25b2d0-612f-6130.0000000000000009-0000000000000008-8067ee7e"
        );
    }

    prop_compose! {
        fn positions()(
            cluster_id: u64,
            txn: bool,
            keyspace: Option<(u32, u32)>,
            start: (Vec<u8>, Option<u64>),
            end: (Vec<u8>, Option<u64>),
            issued in prop::option::of(1..u64::MAX),
            first in 1..u64::MAX,
            others in prop::collection::btree_map(
                prop::collection::vec(any::<u8>(), 1..5),
                prop::option::of(1..u64::MAX),
                0..4,
            ),
        ) -> Position {
            let scope = Scope {
                space: Space { keyspace: keyspace.map(|(id, _)| id), txn },
                name_hash: keyspace.map_or(0, |(_, name_hash)| name_hash),
                start: Bound { key: start.0.into(), hash: start.1 },
                end: Bound { key: end.0.into(), hash: end.1 },
            };
            let mut position = Position::checkpoint(cluster_id, Some(scope), first);
            position.issued = issued.unwrap_or(0);
            position.parts.extend(others.into_iter().map(|(start, ts)| Part { start: start.into(), ts }));
            if position.parts.iter().any(|part| part.ts.is_none()) {
                position.stage = Stage::Snapshot;
            } else if position.parts.len() > 1 {
                position.stage = Stage::CatchUp;
            }
            position
        }
    }

    proptest! {
        #[test]
        fn only_the_whole_text_is_a_position(position in positions(), at: prop::sample::Index, extra in ".+") {
            let mut text = position.to_string();
            let at = at.index(text.len());
            prop_assert_eq!(Position::parse(&text), Some(position));
            prop_assert_eq!(Position::parse(&text[..at]), None);
            text.insert_str(at, &extra);
            prop_assert_eq!(Position::parse(&text), None);
        }
    }
}
