//! etcd's database file with the state at one revision, to which it is compacted.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision (8 bytes), `_`, a number within it (8), and `t` for a deletion | the key with its value and revisions |
//! | `lease` | id (8) | id and TTL |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | the revision, as above |
//! | `auth` | `authEnabled`, `authRevision` | 1 and 8 bytes |
//! | `authUsers`, `authRoles` | name | the user or role |
//!
//! Numbers are big-endian. The file names no storage version, so that every release from 3.4 on opens it.

mod bolt;

use crate::auth::Policy;
use crate::ids::{LeaseId, Position, Revision};
use crate::index::{Entry, Key, Version};
use crate::proto::authpb::UserAddOptions;
use crate::proto::frontpb::{SavedLease, SavedRole, SavedUser};
use bolt::{FIRST_DATA_PAGE, Leaf, PAGE_BYTES, Pair, Tree};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};

/// The buckets that etcd fills when it restores the file and starts.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// What a snapshot contains, apart from the values.
pub(crate) struct Contents<'a> {
    pub(crate) revision: Revision,
    /// The keys, and the deletions of the last revision, which a watcher that starts there must get.
    pub(crate) entries: Vec<Entry>,
    /// The TTL of each lease.
    pub(crate) leases: Vec<(LeaseId, i64)>,
    pub(crate) policy: &'a Policy,
}

/// A file in three parts. Only the second needs values.
pub(crate) struct File {
    pub(crate) bytes: u64,
    pub(crate) beginning: Vec<u8>,
    pub(crate) keys: KeyPages,
    pub(crate) ending: Vec<u8>,
}

/// The leaves of the bucket `key` that are not written yet.
pub(crate) struct KeyPages {
    leaves: VecDeque<Leaf>,
    entries: VecDeque<Entry>,
    /// The number of entries before these.
    taken: usize,
}

/// Some consecutive leaves of that bucket.
pub(crate) struct Run {
    leaves: Vec<Leaf>,
    pub(crate) entries: Vec<Entry>,
    first_place: usize,
}

fn revision_key(revision: Revision, within: u64, mark: &[u8]) -> Bytes {
    [
        &revision.0.to_be_bytes()[..],
        b"_",
        &within.to_be_bytes(),
        mark,
    ]
    .concat()
    .into()
}

/// etcd needs only the order of a revision's events, so their place in the bucket serves as their number.
fn key_of(Entry { version, .. }: &Entry, place: usize) -> Bytes {
    let mark: &[u8] = if version.is_tombstone() { b"t" } else { b"" };
    revision_key(version.put.revision, place as u64, mark)
}

fn stored_bytes(entry: &Entry) -> usize {
    let without_value = entry.to_key_value(Bytes::new()).encoded_len();
    match entry.value_bytes() {
        0 => without_value,
        bytes => without_value + 1 + prost::length_delimiter_len(bytes) + bytes,
    }
}

impl File {
    pub(crate) fn plan(mut contents: Contents<'_>) -> Self {
        let mut roots = Vec::new();
        let mut small_trees = Vec::new();
        let mut end = FIRST_DATA_PAGE;
        for (name, pairs) in small_buckets(&contents) {
            let pairs = Vec::from_iter(pairs.into_iter().map(|(key, value)| Pair { key, value }));
            let sizes = pairs
                .iter()
                .map(|pair| (pair.key.clone(), pair.value.len()));
            let tree = Tree::plan(end, sizes);
            let mut rest = &pairs[..];
            for leaf in &tree.leaves {
                leaf.write(&mut small_trees, &rest[..leaf.pairs]);
                rest = &rest[leaf.pairs..];
            }
            small_trees.extend(tree.branches);
            roots.push((name, tree.root));
            end = tree.end;
        }
        let entries = &mut contents.entries;
        entries.sort_unstable_by_key(|entry| (entry.version.put.revision, entry.version.position));
        // `etcdutl` takes the revision from the last entry, and would add `--bump-revision` to an older one. After an import or
        // `advance` no key has the current revision, so the deletion of the empty key, which no watcher matches, carries it.
        let newest = entries
            .last()
            .map_or(Revision::FIRST, |entry| entry.version.put.revision);
        if newest < contents.revision {
            let version = Version::tombstone(Position::default(), contents.revision);
            entries.push(Entry::new(&Key::default(), &version));
        }
        let sizes = entries.iter().enumerate();
        let tree = Tree::plan(
            end,
            sizes.map(|(place, entry)| (key_of(entry, place), stored_bytes(entry))),
        );
        roots.push(("key", tree.root));
        Self {
            bytes: tree.end.0 * PAGE_BYTES as u64,
            beginning: [bolt::first_pages(roots, tree.end), small_trees].concat(),
            keys: KeyPages {
                leaves: tree.leaves.into(),
                entries: contents.entries.into(),
                taken: 0,
            },
            ending: tree.branches,
        }
    }
}

impl KeyPages {
    /// Takes leaves until they reach a size.
    pub(crate) fn next_run(&mut self, bytes_max: usize) -> Option<Run> {
        let mut leaves = vec![self.leaves.pop_front()?];
        let mut bytes = leaves[0].bytes;
        while bytes < bytes_max
            && let Some(leaf) = self.leaves.pop_front()
        {
            bytes += leaf.bytes;
            leaves.push(leaf);
        }
        let count: usize = leaves.iter().map(|leaf| leaf.pairs).sum();
        let first_place = self.taken;
        self.taken += count;
        let entries = self.entries.drain(..count).collect();
        Some(Run {
            leaves,
            entries,
            first_place,
        })
    }
}

impl Run {
    /// Returns its pages, given the values of its entries.
    pub(crate) fn write(&self, values: Vec<Bytes>) -> Vec<u8> {
        let entries = self.entries.iter().zip(self.first_place..);
        let mut pairs = entries.zip(values).map(|((entry, place), value)| Pair {
            key: key_of(entry, place),
            value: entry.to_key_value(value).encode_to_vec().into(),
        });
        let mut pages = Vec::new();
        for leaf in &self.leaves {
            leaf.write(&mut pages, &Vec::from_iter(pairs.by_ref().take(leaf.pairs)));
        }
        pages
    }
}

type Bucket = BTreeMap<Bytes, Bytes>;

fn small_buckets(contents: &Contents<'_>) -> Vec<(&'static str, Bucket)> {
    let policy = contents.policy;
    let compacted = revision_key(contents.revision, 0, b"");
    let meta =
        ["finishedCompactRev", "scheduledCompactRev"].map(|name| (name.into(), compacted.clone()));
    // Authentication stays enabled although nobody has a password, because the keys must not be open after a restore.
    let auth = [
        (
            "authEnabled".into(),
            vec![u8::from(policy.is_enabled())].into(),
        ),
        (
            "authRevision".into(),
            policy.revision.to_be_bytes().to_vec().into(),
        ),
    ];
    let leases = contents
        .leases
        .iter()
        .map(|&(LeaseId(id), ttl)| pair(&id.to_be_bytes(), &SavedLease { id, ttl }));
    let users = policy.users().map(|user| {
        let saved = SavedUser {
            name: user.name.clone(),
            roles: user.roles.clone(),
            options: Some(UserAddOptions {
                no_password: user.has_no_password,
            }),
        };
        pair(user.name.as_bytes(), &saved)
    });
    let roles = policy.roles().map(|role| {
        let saved = SavedRole {
            name: role.name.clone(),
            permissions: role.permissions.clone(),
        };
        pair(role.name.as_bytes(), &saved)
    });
    let mut buckets = vec![
        ("meta", meta.into()),
        ("auth", auth.into()),
        ("lease", leases.collect()),
        ("authUsers", users.collect()),
        ("authRoles", roles.collect()),
    ];
    buckets.extend(EMPTY_BUCKETS.map(|name| (name, Bucket::new())));
    buckets
}

fn pair(key: &[u8], value: &impl Message) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(key), value.encode_to_vec().into())
}
