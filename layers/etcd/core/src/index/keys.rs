//! The retained versions of all keys, and the keys that each lease holds.

use super::span::{Bounds, Span};
use super::version::{Entry, Key, Version, visible};
use crate::ids::{LeaseId, Position, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The memory of a key apart from its text: its place in the map, and two allocations.
pub(super) const KEY_BYTES: usize = 120;
/// The memory of a version, with its event in the history.
pub(super) const VERSION_BYTES: usize = 100;

#[derive(Default)]
pub(crate) struct Keys {
    /// No list is empty, and each is in log order.
    versions: BTreeMap<Key, Vec<Version>>,
    /// The keys whose newest version has a lease. It is independent of the grants, because the cleaner may have removed a
    /// grant, but not yet the revocation that must still find these keys.
    attached: Attached,
    bytes: usize,
    /// The size of all retained values.
    value_bytes: u64,
    /// The XOR of the [`checksum`] of each key's newest put.
    digest: u64,
}

/// Returns what a row adds to a digest.
pub(crate) fn checksum(position: Position) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&position.0.to_be_bytes())
}

fn newest_checksum(versions: &[Version]) -> u64 {
    let put = versions.last().filter(|last| !last.is_tombstone());
    put.map_or(0, |put| checksum(put.position))
}

impl Keys {
    /// Returns the number of keys, including deleted ones that are still retained.
    pub(crate) fn len(&self) -> usize {
        self.versions.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn get(&self, key: &[u8], revision: Revision) -> Option<Entry> {
        let (key, versions) = self.versions.get_key_value(key)?;
        Some(Entry::new(key, visible(versions, revision)?))
    }

    /// Visits the retained keys of a span that follow `after`, each with its put if it exists at the revision.
    pub(crate) fn walk<'a>(
        &'a self,
        span: &Span,
        after: Option<&[u8]>,
        revision: Revision,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a Version>)> + use<'a> {
        let bounds = span.bounds(after);
        let range = bounds.map(|bounds| self.versions.range::<[u8], Bounds<'_>>(bounds));
        let keys = range.into_iter().flatten();
        keys.map(move |(key, versions)| (key, visible(versions, revision)))
    }

    /// Visits all retained keys that follow `after`, each with its put at the revision, or its deletion by that revision.
    pub(crate) fn walk_with_deletions<'a>(
        &'a self,
        after: Option<&[u8]>,
        revision: Revision,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a Version>)> + use<'a> {
        let bounds = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        self.versions
            .range::<[u8], Bounds<'_>>(bounds)
            .map(move |(key, versions)| {
                let count = versions.partition_point(|version| version.put.revision <= revision);
                let newest = versions[..count].last();
                (
                    key,
                    newest.filter(|one| !one.is_tombstone() || one.put.revision == revision),
                )
            })
    }

    /// Visits the retained keys of a span, each with all its versions.
    pub(super) fn within<'a>(
        &'a self,
        span: &Span,
    ) -> impl Iterator<Item = (&'a Key, &'a Vec<Version>)> + use<'a> {
        let bounds = span.bounds(None);
        let range = bounds.map(|bounds| self.versions.range::<[u8], Bounds<'_>>(bounds));
        range.into_iter().flatten()
    }

    /// Gives a tombstone to each existing key from `first` to `last`. It takes one walk, because the index is locked.
    pub(super) fn delete(
        &mut self,
        first: &[u8],
        last: &[u8],
        tombstone: Version,
        mut on_deleted: impl FnMut(&Key),
    ) {
        let bounds = (Bound::Included(first), Bound::Included(last));
        for (key, versions) in self.versions.range_mut::<[u8], Bounds<'_>>(bounds) {
            if versions.last().is_none_or(Version::is_tombstone) {
                continue;
            }
            self.attached
                .change(key, newest_lease(versions), LeaseId::NONE);
            self.digest ^= newest_checksum(versions);
            self.bytes += VERSION_BYTES;
            append(versions, tombstone);
            on_deleted(key);
        }
    }

    /// Returns the first key of a lease that is not below `from`.
    pub(crate) fn first_attached(&self, lease: LeaseId, from: &[u8]) -> Option<&Key> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        self.attached
            .0
            .get(&lease)?
            .range::<[u8], Bounds<'_>>(bounds)
            .next()
    }

    /// Returns the keys of a lease in order.
    pub(crate) fn attached(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.attached.0.get(&lease).into_iter().flatten()
    }

    pub(super) fn versions(&self, key: &[u8]) -> &[Version] {
        self.versions.get(key).map_or(&[], Vec::as_slice)
    }

    /// Adds a key's newest version, and returns the shared key.
    pub(super) fn push(&mut self, key: &[u8], version: Version) -> Key {
        let only_key = (Bound::Included(key), Bound::Included(key));
        let found = self.versions.range_mut::<[u8], Bounds<'_>>(only_key).next();
        let mut old_lease = LeaseId::NONE;
        let key = if let Some((key, versions)) = found {
            old_lease = newest_lease(versions);
            self.digest ^= newest_checksum(versions);
            append(versions, version);
            key.clone()
        } else {
            let key = Key::from(key);
            self.versions.insert(key.clone(), vec![version]);
            self.bytes += KEY_BYTES + key.len();
            key
        };
        self.bytes += VERSION_BYTES;
        self.value_bytes += u64::from(version.put.size);
        self.digest ^= newest_checksum(&[version]);
        self.attached.change(&key, old_lease, version.put.lease);
        key
    }

    /// Undoes the last [`Self::push`] of a key.
    pub(super) fn pop(&mut self, key: &Key) {
        let Some(versions) = self.versions.get_mut(key) else {
            return;
        };
        let old_lease = newest_lease(versions);
        self.digest ^= newest_checksum(versions);
        self.value_bytes -= versions.pop().map_or(0, |last| u64::from(last.put.size));
        self.digest ^= newest_checksum(versions);
        let new_lease = newest_lease(versions);
        let is_empty = versions.is_empty();
        self.bytes -= VERSION_BYTES;
        self.attached.change(key, old_lease, new_lease);
        if is_empty {
            self.forget(key);
        }
    }

    /// Removes what was superseded before a revision, and reports the positions of the removed puts.
    pub(super) fn trim(&mut self, key: &Key, before: Revision, removed: &mut Vec<Position>) {
        let Some(versions) = self.versions.get_mut(key) else {
            return;
        };
        let mut count = versions.partition_point(|version| version.put.revision < before);
        // The newest put before the revision stays. It is either the key's value, or the previous value of its next
        // event.
        if count > 0 && !versions[count - 1].is_tombstone() {
            count -= 1;
        }
        if count == 0 {
            return;
        }
        for put in versions.drain(..count).filter(|one| !one.is_tombstone()) {
            self.value_bytes -= u64::from(put.put.size);
            removed.push(put.position);
        }
        if versions.capacity() >= 2 * versions.len() {
            versions.shrink_to_fit();
        }
        self.bytes -= count * VERSION_BYTES;
        if versions.is_empty() {
            self.forget(key);
        }
    }

    fn forget(&mut self, key: &Key) {
        self.versions.remove(key);
        self.bytes -= KEY_BYTES + key.len();
    }
}

#[derive(Default)]
struct Attached(BTreeMap<LeaseId, BTreeSet<Key>>);

impl Attached {
    fn change(&mut self, key: &Key, old: LeaseId, new: LeaseId) {
        if old == new {
            return;
        }
        if let Some(keys) = self.0.get_mut(&old) {
            keys.remove(key);
            if keys.is_empty() {
                self.0.remove(&old);
            }
        }
        if new != LeaseId::NONE {
            self.0.entry(new).or_default().insert(key.clone());
        }
    }
}

fn append(versions: &mut Vec<Version>, version: Version) {
    // Most keys have few versions, for which doubling would waste too much.
    if versions.len() == versions.capacity() {
        versions.reserve_exact(versions.len() / 4 + 1);
    }
    versions.push(version);
}

fn newest_lease(versions: &[Version]) -> LeaseId {
    versions.last().map_or(LeaseId::NONE, |last| last.put.lease)
}
