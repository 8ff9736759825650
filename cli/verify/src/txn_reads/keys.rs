//! The fixed set of transactional keys, whose sections make the stores use their shortcuts.
//!
//! | partition | section | writes | what it does to a store |
//! |---|---|---|---|
//! | 0 | `expiring` | long runs of puts with a TTL | A scan passes these keys one by one, and meanwhile its snapshot ages. |
//! | 0 | `queue` | long runs of puts and deletions | It leaves gaps of deleted keys, and of released locks. |
//! | 0 | `row` | puts and deletions of a few keys | Locks come and go at the edge of those gaps, and inside them. |
//! | 1 | `big` | long values | They fill the memtables, so that scans read many long values from SST files. |
//! | 1 | `counter` | additions | Many commits share a Raft entry, or wait for a lock. |
//! | 1 | `far` | the same as `row` | A commit that spans both regions needs locks. |
//!
//! Two regions are enough for every commit protocol. With more, the clients would meet each other less often.

use crate::prefix;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use yadkv_proto::key::KeyRange;

/// In key order.
#[derive(Clone, Copy, Debug)]
pub(super) enum Section {
    Expiring,
    Queue,
    Row,
    Big,
    Counter,
    Far,
}

struct Layout {
    partition: usize,
    name: &'static str,
    keys: usize,
}

/// In the order of [`Section`].
#[rustfmt::skip]
const LAYOUTS: [Layout; 6] = [
    Layout { partition: 0, name: "expiring", keys: 5000 },
    Layout { partition: 0, name: "queue", keys: 200 },
    Layout { partition: 0, name: "row", keys: 30 },
    Layout { partition: 1, name: "big", keys: 24 },
    Layout { partition: 1, name: "counter", keys: 2 },
    Layout { partition: 1, name: "far", keys: 30 },
];

pub(super) struct Keys {
    /// In order.
    all: Vec<Bytes>,
    /// The range of the keys in each partition.
    parts: [KeyRange; 2],
}

impl Keys {
    pub(super) fn new(run: u64) -> Self {
        let prefixes = [0, 1].map(|partition| format!("{}model/", prefix(partition, run)));
        let mut all = Vec::new();
        for layout in LAYOUTS {
            let prefix = &prefixes[layout.partition];
            let key = |number| format!("{prefix}{}{number:04}", layout.name).into();
            all.extend((0..layout.keys).map(key));
        }
        Self {
            all,
            parts: prefixes.map(KeyRange::prefix),
        }
    }

    pub(super) fn parts(&self) -> &[KeyRange] {
        &self.parts
    }

    /// Returns the range that has both parts. Between them lie keys of other workloads, and of anyone else.
    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(self.parts[0].start.clone(), self.parts[1].end.clone())
    }

    pub(super) fn is_own(&self, key: &[u8]) -> bool {
        self.parts.iter().any(|part| part.contains(key))
    }

    /// Returns the keys from the start of one section to the end of another.
    pub(super) fn span(&self, first: Section, last: Section) -> &[Bytes] {
        let keys_of = |layouts: &[Layout]| layouts.iter().map(|layout| layout.keys).sum::<usize>();
        &self.all[keys_of(&LAYOUTS[..first as usize])..keys_of(&LAYOUTS[..=last as usize])]
    }

    /// Chooses `count` adjacent keys of a section.
    pub(super) fn adjacent(&self, random: &mut StdRng, section: Section, count: usize) -> &[Bytes] {
        let keys = self.span(section, section);
        let start = random.random_range(0..=keys.len() - count);
        &keys[start..start + count]
    }

    pub(super) fn any(&self, random: &mut StdRng, section: Section) -> Bytes {
        self.adjacent(random, section, 1)[0].clone()
    }

    /// Chooses the keys of a read.
    pub(super) fn to_read(&self, random: &mut StdRng) -> &[Bytes] {
        let (first, last) = match random.random_range(0..8) {
            0 => (Section::Big, Section::Far),
            1 => (Section::Counter, Section::Far),
            2 => (Section::Row, Section::Counter),
            3..=5 => (Section::Queue, Section::Row),
            _ => (Section::Row, Section::Row),
        };
        self.span(first, last)
    }
}
