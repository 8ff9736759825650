//! Writes the file format of bbolt, etcd's database, from front to back.
//!
//! The first pages name the file's size and every bucket's root, so a [`Tree`] is laid out from sizes alone, before its
//! values are read. Numbers are little-endian.
//!
//! | part | contents |
//! |---|---|
//! | page header | id (8 bytes), kind (2), number of elements (2), number of further pages that it takes (4) |
//! | leaf element | flags (4), distance to its key (4), size of the key (4), size of the value (4) |
//! | branch element | distance to its key (4), size of the key (4), id of the child (8) |
//! | after the elements | each one's key, and in a leaf its value |
//!
//! Pages 0 and 1 are the two copies of the file's header, 2 is the empty list of free pages, and 3 lists the buckets.

use bytes::{BufMut, Bytes};
use fnv::FnvHasher;
use std::hash::Hasher;

pub(super) const PAGE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// A leaf ends with the element that reaches this size. It is several pages, so that its padding matters little.
const LEAF_BYTES: usize = 4 * PAGE_BYTES;
const CHILDREN_MAX: usize = 100;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const FREE_LIST: PageId = PageId(2);
const BUCKET_LIST: PageId = PageId(3);
pub(super) const FIRST_DATA_PAGE: PageId = PageId(4);

#[derive(Clone, Copy)]
enum Kind {
    Branch = 1,
    Leaf = 2,
    Meta = 4,
    FreeList = 16,
}

#[derive(Clone, Copy)]
pub(super) struct PageId(pub(super) u64);

pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

pub(super) struct Leaf {
    id: PageId,
    /// The number of its pairs.
    pub(super) pairs: usize,
    pub(super) bytes: usize,
}

/// The pages of one bucket: its leaves, and then its branches.
pub(super) struct Tree {
    pub(super) leaves: Vec<Leaf>,
    pub(super) branches: Vec<u8>,
    pub(super) root: PageId,
    /// The first page after the tree.
    pub(super) end: PageId,
}

struct Child {
    first_key: Bytes,
    id: PageId,
}

fn pages(bytes: usize) -> usize {
    bytes.div_ceil(PAGE_BYTES)
}

impl Tree {
    /// Lays out ascending keys, each with the size of its value.
    pub(super) fn plan(first: PageId, sizes: impl Iterator<Item = (Bytes, usize)>) -> Self {
        let mut sizes = sizes.peekable();
        let mut end = first;
        let mut leaves = Vec::new();
        let mut level = Vec::new();
        // An empty bucket has an empty leaf.
        while leaves.is_empty() || sizes.peek().is_some() {
            let first_key = sizes.peek().map(|(key, _)| key.clone()).unwrap_or_default();
            let mut leaf = Leaf {
                id: end,
                pairs: 0,
                bytes: HEADER_BYTES,
            };
            while leaf.bytes < LEAF_BYTES
                && let Some((key, value_bytes)) = sizes.next()
            {
                leaf.pairs += 1;
                leaf.bytes += ELEMENT_BYTES + key.len() + value_bytes;
            }
            end.0 += pages(leaf.bytes) as u64;
            level.push(Child {
                first_key,
                id: leaf.id,
            });
            leaves.push(leaf);
        }
        let first_branch = end;
        let mut branches = Vec::new();
        while level.len() > 1 {
            let mut parents = Vec::new();
            let mut rest = &level[..];
            // The branches are equally large, because bbolt fails on one with a single child.
            for left in (1..=level.len().div_ceil(CHILDREN_MAX)).rev() {
                let children;
                (children, rest) = rest.split_at(rest.len() / left);
                write_branch(&mut branches, end, children);
                parents.push(Child {
                    first_key: children[0].first_key.clone(),
                    id: end,
                });
                end = PageId(first_branch.0 + pages(branches.len()) as u64);
            }
            level = parents;
        }
        Self {
            leaves,
            branches,
            root: level[0].id,
            end,
        }
    }
}

impl Leaf {
    pub(super) fn write(&self, file: &mut Vec<u8>, pairs: &[Pair]) {
        let bytes = write_leaf(file, self.id, pairs, 0);
        assert_eq!(bytes, self.bytes, "the pairs have the planned sizes");
    }
}

/// Appends a page with its padding, and returns its size without that.
fn write_page(file: &mut Vec<u8>, id: PageId, kind: Kind, count: usize, body: &[u8]) -> usize {
    let bytes = HEADER_BYTES + body.len();
    file.put_u64_le(id.0);
    file.put_u16_le(kind as u16);
    file.put_u16_le(count as u16);
    file.put_u32_le(pages(bytes) as u32 - 1);
    file.put_slice(body);
    file.put_bytes(0, pages(bytes) * PAGE_BYTES - bytes);
    bytes
}

fn write_leaf(file: &mut Vec<u8>, id: PageId, pairs: &[Pair], flags: u32) -> usize {
    let mut body = Vec::new();
    let mut offset = pairs.len() * ELEMENT_BYTES;
    for Pair { key, value } in pairs {
        let distance = offset - body.len();
        body.put_u32_le(flags);
        body.put_u32_le(distance as u32);
        body.put_u32_le(key.len() as u32);
        body.put_u32_le(value.len() as u32);
        offset += key.len() + value.len();
    }
    for Pair { key, value } in pairs {
        body.put_slice(key);
        body.put_slice(value);
    }
    write_page(file, id, Kind::Leaf, pairs.len(), &body)
}

fn write_branch(file: &mut Vec<u8>, id: PageId, children: &[Child]) {
    let mut body = Vec::new();
    let mut offset = children.len() * ELEMENT_BYTES;
    for child in children {
        let distance = offset - body.len();
        body.put_u32_le(distance as u32);
        body.put_u32_le(child.first_key.len() as u32);
        body.put_u64_le(child.id.0);
        offset += child.first_key.len();
    }
    for child in children {
        body.put_slice(&child.first_key);
    }
    write_page(file, id, Kind::Branch, children.len(), &body);
}

/// Returns the pages before the first tree. `roots` has each bucket's name and root, and `end` follows the last tree.
pub(super) fn first_pages(mut roots: Vec<(&'static str, PageId)>, end: PageId) -> Vec<u8> {
    let mut file = Vec::new();
    for copy in 0..2 {
        let mut meta = Vec::new();
        let flags = 0;
        for number in [MAGIC, VERSION, PAGE_BYTES as u32, flags] {
            meta.put_u32_le(number);
        }
        // A bucket is its root and a sequence, which etcd does not use. The copy's number serves as the transaction id.
        for number in [BUCKET_LIST.0, 0, FREE_LIST.0, end.0, copy] {
            meta.put_u64_le(number);
        }
        let mut checksum = FnvHasher::default();
        checksum.write(&meta);
        meta.put_u64_le(checksum.finish());
        write_page(&mut file, PageId(copy), Kind::Meta, 0, &meta);
    }
    write_page(&mut file, FREE_LIST, Kind::FreeList, 0, &[]);
    roots.sort_by_key(|(name, _)| *name);
    let buckets = Vec::from_iter(roots.into_iter().map(|(name, root)| Pair {
        key: name.into(),
        value: [root.0.to_le_bytes(), [0; 8]].concat().into(),
    }));
    let is_bucket = 1;
    write_leaf(&mut file, BUCKET_LIST, &buckets, is_bucket);
    assert_eq!(
        pages(file.len()) as u64,
        FIRST_DATA_PAGE.0,
        "the buckets' names fit one page"
    );
    file
}
