//! A scan that steps over unreadable blocks and files.
//!
//! An iterator cannot continue after an error, and the engine does not say where a corrupt block ends.
//! The scan finds that key one byte at a time, with seeks that either fail or succeed.

use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Error, Snapshot};
use yadkv_proto::key::KeyRange;

const PAGE_BYTES: usize = 1 << 20;
/// The search refines a key up to this much beyond the length of the last readable one.
const EXTRA_KEY_BYTES: usize = 64;

/// Keys that cannot be read.
pub struct Skipped {
    /// Routing keys.
    pub range: KeyRange,
    pub error: Error,
}

/// Visits the first pairs of a range. `visit` returns the size of what it has kept, and an error
/// skips that one key. Returns the unreadable keys that end the page, and the keys that are left.
pub(super) fn page(
    snapshot: &dyn Snapshot,
    family: ColumnFamily,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], Bytes) -> Result<usize, Error>,
) -> (Option<Skipped>, Option<KeyRange>) {
    let mut next = range.start.to_vec();
    let mut bytes = 0;
    let mut skipped = None;
    let scanned = snapshot.scan(
        family,
        &range.start,
        &range.end,
        Direction::Forward,
        &mut |key, value| {
            next = [key, &[0]].concat();
            match visit(key, Bytes::copy_from_slice(value)) {
                Ok(kept) => bytes += key.len() + kept,
                Err(error) => {
                    skipped = Some(Skipped {
                        range: KeyRange::new(key.to_vec(), next.clone()),
                        error,
                    })
                }
            }
            if skipped.is_some() || bytes >= PAGE_BYTES {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        },
    );
    let from = |start: Vec<u8>| {
        Some(KeyRange::new(start, range.end.clone())).filter(|rest| !rest.is_empty())
    };
    let Err(error) = scanned else {
        let is_done = skipped.is_none() && bytes < PAGE_BYTES;
        return (skipped, from(next).filter(|_| !is_done));
    };
    let failure_at = |start: &[u8]| {
        let first = &mut |_: &[u8], _: &[u8]| ControlFlow::Break(());
        match snapshot
            .scan(family, start, &range.end, Direction::Forward, first)
            .err()?
        {
            Error::Corrupt { place, .. } => Some(place),
            other => Some(other.to_string()),
        }
    };
    // A failure in another place also ends the search, because intact keys may lie between the two.
    let own = failure_at(&[&next[..], &[0]].concat());
    let is_past =
        |start: &[u8]| own.is_none() || !range.contains(start) || failure_at(start) != own;
    let rest = first_key_past(&next, is_past).and_then(from);
    let end = rest.as_ref().map_or(&range.end, |rest| &rest.start);
    (
        Some(Skipped {
            range: KeyRange::new(next, end.clone()),
            error,
        }),
        rest,
    )
}

/// Returns a key that closely follows the unreadable ones from `failed` on.
fn first_key_past(failed: &[u8], is_past: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let extended = |prefix: &[u8], byte: u8| [prefix, &[byte]].concat();
    // The values of one blob file are scattered over the keys, so a binary search would skip more.
    let first_byte_past =
        |prefix: &[u8], from: u8| (from..=u8::MAX).find(|byte| is_past(&extended(prefix, *byte)));
    let (length, byte) = (0..=failed.len()).rev().find_map(|length| {
        let from = failed
            .get(length)
            .map_or(Some(0), |byte| byte.checked_add(1))?;
        Some((length, first_byte_past(&failed[..length], from)?))
    })?;
    let mut low = failed[..length].to_vec();
    let mut byte = Some(byte);
    let mut found = None;
    while low.len() < failed.len() + EXTRA_KEY_BYTES {
        found = byte.map(|byte| extended(&low, byte)).or(found);
        match byte {
            Some(0) => break,
            Some(byte) => low.push(byte - 1),
            None => low.push(u8::MAX),
        }
        if failed.starts_with(&low) {
            break;
        }
        byte = first_byte_past(&low, 0);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_search_resumes_right_after_the_corrupt_keys(
            one in vec(0..255_u8, 0..6),
            other in vec(0..255_u8, 0..6),
            prefix in vec(0..255_u8, 0..3),
        ) {
            let [first, last] = [(&one).min(&other), (&one).max(&other)].map(|key| [&prefix[..], key].concat());
            let found = first_key_past(&first, |key| key < &first[..] || key > &last[..]);
            prop_assert_eq!(found, Some([&last[..], &[0]].concat()));
        }
    }
}
