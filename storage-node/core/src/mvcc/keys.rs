//! Converts transactional client keys to stored keys, which are memcomparable like raw API V2 keys.
//!
//! V1 and V2 keys share one ordered key space, but neither API may write to the other's part. A key
//! has at most 8 KiB, excluding the keyspace prefix. A range bound may have any length; an empty
//! one is unbounded.

use std::sync::LazyLock;

use crate::request::read_result::Invalid;
use bytes::Bytes;
use yadkv_proto::codec;
use yadkv_proto::key::KEY_BYTES_MAX;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};

/// First byte of every transactional V2 key.
const V2_MODE: u8 = b'x';
/// Length of the V2 prefix: the mode byte and the keyspace id.
const V2_PREFIX_LEN: usize = 4;

/// Rejects unsupported API versions.
pub fn check_api(context: &Context) -> Result<(), Invalid> {
    match context.api_version() {
        ApiVersion::V1 | ApiVersion::V1ttl | ApiVersion::V2 => Ok(()),
        ApiVersion::V3 => Err(Invalid("API version 3 is not supported; use 2".into())),
    }
}

/// Returns whether the request's keys have no API V2 keyspace prefix.
pub fn is_v1(context: Option<&Context>) -> bool {
    context.is_none_or(|context| context.api_version() != ApiVersion::V2)
}

/// Returns whether a stored key lies in a transactional API V2 keyspace.
pub fn is_in_keyspace(stored: &[u8]) -> bool {
    static KEYSPACES: LazyLock<KeyRange> = LazyLock::new(|| codec::keyspaces(V2_MODE));
    KEYSPACES.contains(stored)
}

/// The stored form of a key.
pub fn stored(context: Option<&Context>, key: &Bytes) -> Result<Bytes, Invalid> {
    check(context, key)?;
    Ok(codec::encode(key))
}

/// Rejects a key that is too long, or that lacks the prefix of its API.
pub fn check(context: Option<&Context>, key: &Bytes) -> Result<(), Invalid> {
    let prefix_len = if is_v1(context) {
        0
    } else if key.len() >= V2_PREFIX_LEN && key[0] == V2_MODE {
        V2_PREFIX_LEN
    } else {
        let reason = "an API V2 transactional key begins with 'x' and a keyspace id of 3 bytes";
        return Err(Invalid(reason.into()));
    };
    match key.len() - prefix_len {
        bytes if bytes > KEY_BYTES_MAX => Err(Invalid(format!(
            "the key has {bytes} bytes: at most {KEY_BYTES_MAX} are allowed"
        ))),
        _ => Ok(()),
    }
}

/// The stored form of a key that is written. Rejects a V1 key inside an API V2 keyspace.
pub fn writable(context: Option<&Context>, key: &Bytes) -> Result<Bytes, Invalid> {
    let stored = stored(context, key)?;
    if is_v1(context) && is_in_keyspace(&stored) {
        Err(Invalid(
            "the key has the prefix of an API V2 keyspace; use API V2".into(),
        ))
    } else {
        Ok(stored)
    }
}

/// The stored form of a range `[start, end)`; empty bounds are open.
pub fn stored_range(start: &Bytes, end: &Bytes) -> KeyRange {
    let bound = |bound: &Bytes| {
        if bound.is_empty() {
            Bytes::new()
        } else {
            codec::encode(bound)
        }
    };
    KeyRange {
        start: bound(start),
        end: bound(end),
    }
}

/// Returns whether a stored range lies entirely within the transactional API V2 keyspaces.
pub fn is_range_in_keyspaces(range: &KeyRange) -> bool {
    codec::keyspaces(V2_MODE).covers(range)
}

/// Returns, in key order, the parts of a stored range that an API can access: the keyspaces for V2,
/// everything else for V1. After a manual merge, a region may contain both.
pub fn accessible_ranges(v2: bool, range: &KeyRange) -> Vec<KeyRange> {
    let keyspaces = codec::keyspaces(V2_MODE);
    let parts = if v2 {
        vec![keyspaces]
    } else {
        vec![
            KeyRange::new("", keyspaces.start),
            KeyRange::new(keyspaces.end, ""),
        ]
    };
    let parts = parts.into_iter().map(|part| part.intersect(range));
    parts.filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_checked() {
        let mut v2 = Context::default();
        v2.set_api_version(ApiVersion::V2);
        let stored = |key: &Bytes| super::stored(Some(&v2), key);
        let key = |text: &'static str| Bytes::from_static(text.as_bytes());
        assert_eq!(stored(&key("x\0\0\0k")), Ok(codec::encode(b"x\0\0\0k")));
        assert!(stored(&key("x\0\0\0")).is_ok(), "the empty key");
        for wrong in ["", "x\0\0", "r\0\0\0k", "k"] {
            assert!(stored(&key(wrong)).is_err(), "{wrong:?}");
            assert!(super::stored(None, &key(wrong)).is_ok(), "{wrong:?}");
        }
        let long = |bytes| Bytes::from([b"x\0\0\0".to_vec(), vec![1; bytes]].concat());
        assert!(stored(&long(KEY_BYTES_MAX)).is_ok());
        assert!(stored(&long(KEY_BYTES_MAX + 1)).is_err());
        assert!(super::stored(None, &long(KEY_BYTES_MAX)).is_err());
    }

    #[test]
    fn ranges_of_one_api_exclude_the_other() {
        let range = |start: &'static str, end: &'static str| {
            stored_range(&Bytes::from(start), &Bytes::from(end))
        };
        let (keyspaces, everything) = (range("x\0", "x\u{1}"), range("", ""));
        assert_eq!(
            accessible_ranges(true, &everything),
            std::slice::from_ref(&keyspaces)
        );
        assert_eq!(
            accessible_ranges(false, &everything),
            [range("", "x\0"), range("x\u{1}", "")]
        );
        let inside = range("x\0\0\0a", "x\0\0\0b");
        assert_eq!(
            accessible_ranges(true, &inside),
            std::slice::from_ref(&inside)
        );
        assert_eq!(accessible_ranges(false, &inside), []);
        assert_eq!(accessible_ranges(true, &range("a", "b")), []);
        assert_eq!(
            accessible_ranges(false, &range("a", "b")),
            [range("a", "b")]
        );
    }
}
