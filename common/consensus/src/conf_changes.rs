//! The positions of the conf changes near the end of a log.
//!
//! Before a campaign, raft-rs asks for all committed entries that are not applied, only to look for a conf change among
//! them. This index answers that without reading them.

use yadkv_proto::id::Index;

#[derive(Debug)]
pub(crate) struct ConfChanges {
    /// The first entry that `indexes` covers. Earlier ones were appended before the log was opened.
    known_from: Index,
    /// Ascending. Applied ones are removed.
    indexes: Vec<Index>,
}

impl ConfChanges {
    /// Knows nothing of the entries up to `last`.
    pub(crate) fn new(last: Index) -> Self {
        Self {
            known_from: last.next(),
            indexes: Vec::new(),
        }
    }

    pub(crate) fn known_from(&self) -> Index {
        self.known_from
    }

    /// Records a new last entry, which replaces any at or after `index`.
    pub(crate) fn append(&mut self, index: Index, is_conf_change: bool) {
        self.known_from = self.known_from.min(index);
        while self.indexes.last().is_some_and(|last| *last >= index) {
            self.indexes.pop();
        }
        if is_conf_change {
            self.indexes.push(index);
        }
    }

    /// Records the conf changes from `first` up to [`Self::known_from`], in ascending order.
    pub(crate) fn learn(&mut self, first: Index, found: Vec<Index>) {
        self.known_from = first;
        self.indexes.splice(..0, found);
    }

    pub(crate) fn forget_up_to(&mut self, applied: Index) {
        self.indexes.retain(|index| *index > applied);
    }

    /// Returns the first conf change in `low..high`, all of which must be known.
    pub(crate) fn first_in(&self, low: Index, high: Index) -> Option<Index> {
        assert!(low >= self.known_from, "the entries have been searched");
        let mut indexes = self.indexes.iter().copied();
        indexes.find(|index| (low..high).contains(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_and_applied_changes_are_forgotten() {
        let mut changes = ConfChanges::new(Index(10));
        changes.append(Index(11), false);
        changes.append(Index(12), true);
        assert_eq!(changes.first_in(Index(11), Index(12)), None);
        assert_eq!(changes.first_in(Index(11), Index(13)), Some(Index(12)));

        changes.append(Index(9), false);
        assert_eq!(changes.known_from(), Index(9));
        assert_eq!(changes.first_in(Index(9), Index(13)), None);

        changes.learn(Index(3), vec![Index(4), Index(7)]);
        changes.forget_up_to(Index(4));
        assert_eq!(changes.first_in(Index(3), Index(10)), Some(Index(7)));
    }
}
