//! Decides when a read can be compared with the commits.
//!
//! A read may see a commit whose own client does not know its timestamp yet. It therefore waits in a queue until every
//! commit has ended that began before the read returned:
//!
//! ```text
//! commit A   [ begins                      returns 12 ]
//! read             [ at 15, finds A's value ]         checked here
//! commit B                                    [ begins          must return more than 15 ]
//! ```
//!
//! B cannot matter to the read, because a commit lands above every timestamp that PD had issued when it began. The model
//! checks that too.

use super::versions::{ReadTime, Versions, Write};
use crate::query::{Observation, quote};
use crate::tally::Workload;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use yadkv_proto::ts::Ts;

/// The number of versions that stay for reads of the past. A read that needs older ones is not checked.
const VERSIONS_KEPT: usize = if cfg!(test) { 100 } else { 100_000 };
/// The number of versions at which the writers wait. An open commit or [`Model::keep_history`] lets them pile up.
const VERSIONS_MAX: usize = 5 * VERSIONS_KEPT;
/// The number of unchecked reads at which all clients wait.
const WAITING_MAX: usize = 256;

/// Numbers the commits in the order in which they begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The end of a commit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Committed(Ts),
    Aborted,
    /// GC has removed the evidence. If the transaction has committed, it has done so by this timestamp.
    Forgotten(Ts),
}

/// A read that has returned.
pub(super) struct Read {
    pub(super) workload: Workload,
    pub(super) observation: Observation,
    pub(super) time: ReadTime,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) workload: Workload,
    pub(super) description: String,
}

#[derive(Default)]
pub(super) struct Model {
    versions: Versions,
    /// The highest timestamp that PD is known to have issued.
    issued: Ts,
    next_ticket: Ticket,
    /// The commits that have not ended, each with the value of `issued` at its beginning.
    open: BTreeMap<Ticket, Ts>,
    /// The unchecked reads, each with the first commit that began after it had returned.
    waiting: VecDeque<(Ticket, Read)>,
    /// The snapshots below this timestamp may have a forgotten commit.
    known_from: Ts,
    kept_from: Option<Ts>,
}

impl Model {
    /// Takes note of a timestamp from PD.
    pub(super) fn note_timestamp(&mut self, ts: Ts) {
        self.issued = self.issued.max(ts);
    }

    pub(super) fn issued(&self) -> Ts {
        self.issued
    }

    /// Returns the timestamp of the last commit of a key that is known to have happened.
    pub(super) fn last_commit(&self, key: &Bytes) -> Ts {
        self.versions.newest(key)
    }

    pub(super) fn has_room_for_read(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    pub(super) fn has_room_for_commit(&self) -> bool {
        self.has_room_for_read() && self.versions.unfolded() < VERSIONS_MAX
    }

    /// Keeps the snapshots from now on, or stops doing so.
    pub(super) fn keep_history(&mut self, keeps: bool) {
        self.kept_from = keeps.then_some(self.issued);
        self.fold();
    }

    /// Returns the ticket of the next commit to begin.
    pub(super) fn next_ticket(&self) -> Ticket {
        self.next_ticket
    }

    /// Returns whether all commits before this one have ended.
    pub(super) fn has_ended_before(&self, ticket: Ticket) -> bool {
        self.open.range(..ticket).next().is_none()
    }

    /// Returns whether the model knows the state at a timestamp, apart from the open commits.
    pub(super) fn knows(&self, ts: Ts) -> bool {
        ts >= self.versions.horizon().max(self.known_from)
    }

    /// Call this before the first request of a commit is sent.
    pub(super) fn begin_commit(&mut self) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        self.open.insert(ticket, self.issued);
        ticket
    }

    /// Records the writes of a commit, and checks the reads that have waited for it.
    pub(super) fn end_commit(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        writes: BTreeMap<Bytes, Write>,
    ) -> Vec<Violation> {
        let issued = self.open.remove(&ticket);
        let issued = issued.expect("invariant: a commit ends once");
        match outcome {
            Outcome::Committed(at) | Outcome::Forgotten(at) if at <= issued => {
                let key = writes.keys().next().cloned().unwrap_or_default();
                return vec![Violation {
                    workload: Workload::TxnRead,
                    description: format!(
                        "a commit of key {} has timestamp {at}, although PD had issued {issued} before it began",
                        quote(&key)
                    ),
                }];
            }
            Outcome::Committed(at) => {
                for (key, write) in writes {
                    self.versions.add(key, at, write);
                }
            }
            Outcome::Aborted => {}
            Outcome::Forgotten(by) => {
                self.known_from = self.known_from.max(by);
                for key in writes.into_keys() {
                    self.versions.add(key, by, Write::Unknown);
                }
            }
        }
        let violations = self.check_waiting();
        self.fold();
        violations
    }

    /// Checks a read that has just returned, or queues it.
    pub(super) fn add_read(&mut self, read: Read) -> Vec<Violation> {
        self.waiting.push_back((self.next_ticket, read));
        self.check_waiting()
    }

    fn check_waiting(&mut self) -> Vec<Violation> {
        let mut violations = Vec::new();
        while let Some((ticket, _)) = self.waiting.front()
            && self.has_ended_before(*ticket)
            && let Some((_, read)) = self.waiting.pop_front()
        {
            if self.knows(read.time.timestamp()) {
                violations.extend(self.check(&read).err());
            }
        }
        violations
    }

    /// Checks a read at once. The model must know its timestamp, and the commits before its return must have ended.
    pub(super) fn check(&mut self, read: &Read) -> Result<(), Violation> {
        let checked = self.versions.check(&read.observation, read.time);
        checked.map_err(|description| Violation {
            workload: read.workload,
            description,
        })
    }

    fn fold(&mut self) {
        // No open or future commit can land at or below this timestamp.
        let complete = self.open.values().next().copied().unwrap_or(self.issued);
        let limit = self.kept_from.map_or(complete, |kept| kept.min(complete));
        self.versions.fold(VERSIONS_KEPT, limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Digest;
    use crate::query::tests::got;

    fn put(value: &str) -> BTreeMap<Bytes, Write> {
        BTreeMap::from([("a".into(), Write::Put(Digest::of(value)))])
    }

    fn read(at: u64, value: Option<&'static str>) -> Read {
        Read {
            workload: Workload::TxnRead,
            observation: got("a", value),
            time: ReadTime::At(Ts(at)),
        }
    }

    fn commit(model: &mut Model, at: u64, value: &str) {
        let ticket = model.begin_commit();
        let ended = model.end_commit(ticket, Outcome::Committed(Ts(at)), put(value));
        assert_eq!(ended, []);
        model.note_timestamp(Ts(at));
    }

    #[test]
    fn a_read_is_judged_by_the_outcome_of_the_commit_that_it_overlaps() {
        for (value, outcome, is_right) in [
            (Some("1"), Outcome::Committed(Ts(15)), true),
            (None, Outcome::Committed(Ts(16)), true),
            (None, Outcome::Aborted, true),
            (None, Outcome::Committed(Ts(15)), false),
            (Some("1"), Outcome::Committed(Ts(16)), false),
            (Some("1"), Outcome::Aborted, false),
            (Some("1"), Outcome::Forgotten(Ts(20)), true),
            (None, Outcome::Forgotten(Ts(20)), true),
        ] {
            let mut model = Model::default();
            let ticket = model.begin_commit();
            let other = model.begin_commit();
            assert_eq!(model.add_read(read(15, value)), []);
            assert_eq!(model.end_commit(other, Outcome::Aborted, put("2")), []);
            let ended = model.end_commit(ticket, outcome, put("1"));
            assert_eq!(ended.is_empty(), is_right, "{value:?} {outcome:?}");
        }
    }

    #[test]
    fn a_commit_must_not_change_a_snapshot_from_before_its_beginning() {
        let mut model = Model::default();
        model.note_timestamp(Ts(15));
        let ticket = model.begin_commit();
        let ended = model.end_commit(ticket, Outcome::Committed(Ts(15)), put("1"));
        assert_eq!(
            ended[0].description,
            "a commit of key \"a\" has timestamp 15, although PD had issued 15 before it began"
        );
    }

    #[test]
    fn the_key_of_a_forgotten_commit_is_checked_again_from_its_next_write() {
        let mut model = Model::default();
        let ticket = model.begin_commit();
        assert_eq!(
            model.end_commit(ticket, Outcome::Forgotten(Ts(20)), put("1")),
            []
        );
        assert_eq!(model.add_read(read(25, Some("1"))), []);
        commit(&mut model, 30, "2");
        assert_eq!(model.add_read(read(35, Some("1"))).len(), 1);
    }

    #[test]
    fn the_history_is_bounded_and_keeps_what_is_still_needed() {
        let mut model = Model::default();
        commit(&mut model, 1, "first");
        model.keep_history(true);
        let slow = model.begin_commit();
        let mut at = 10;
        while model.has_room_for_commit() {
            commit(&mut model, at, "later");
            at += 1;
        }
        assert_eq!(model.versions.unfolded(), VERSIONS_MAX);

        assert_eq!(
            model.end_commit(slow, Outcome::Committed(Ts(5)), put("slow")),
            []
        );
        assert_eq!(model.add_read(read(5, Some("slow"))), []);
        assert_eq!(model.add_read(read(5, Some("first"))).len(), 1);

        model.keep_history(false);
        assert_eq!(model.versions.unfolded(), VERSIONS_KEPT);
        assert!(!model.knows(Ts(5)));
        assert_eq!(model.add_read(read(5, Some("slow"))), []);
        assert_eq!(model.add_read(read(at, Some("slow"))).len(), 1);
    }

    #[test]
    fn reads_wait_for_an_open_commit_only_up_to_a_bound() {
        let mut model = Model::default();
        let ticket = model.begin_commit();
        for _ in 0..WAITING_MAX {
            assert!(model.has_room_for_read());
            assert_eq!(model.add_read(read(15, None)), []);
        }
        assert!(!model.has_room_for_read() && !model.has_room_for_commit());
        assert_eq!(model.end_commit(ticket, Outcome::Aborted, put("1")), []);
        assert!(model.has_room_for_commit());
    }
}
