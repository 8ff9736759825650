//! Raft's log. Its first entry has index 1. Index 0 is the place before it, and has term 0.
// FILE OF STEP 2

use serde::{Deserialize, Serialize};

pub type Term = u64;
pub type Index = usize;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Text that Raft does not interpret. An entry without any is a no-op.
    pub command: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Log(Vec<Entry>);

impl Log {
    pub fn last_index(&self) -> Index {
        self.0.len()
    }

    pub fn last_term(&self) -> Term {
        self.0.last().map_or(0, |entry| entry.term)
    }

    pub fn get(&self, index: Index) -> Option<&Entry> {
        self.0.get(index.checked_sub(1)?)
    }

    /// Returns `Some(0)` for index 0, and `None` beyond the end of the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == 0 {
            return Some(0);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Copies up to `limit` entries that follow `index`.
    pub fn entries_after(&self, index: Index, limit: usize) -> Vec<Entry> {
        self.0.iter().skip(index).take(limit).cloned().collect()
    }

    pub fn push(&mut self, entry: Entry) {
        self.0.push(entry);
    }

    /// Removes the entry at `index`, if there is one, and all later ones.
    pub fn remove_from(&mut self, index: Index) {
        self.0.truncate(index.saturating_sub(1));
    }
}
