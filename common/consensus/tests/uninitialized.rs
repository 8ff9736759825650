//! An uninitialized peer votes once per term, across restarts and its own creation.

use std::sync::Arc;
use yadkv_consensus::{
    Config, FAMILIES, FIRST_INDEX, LogPosition, LogStore, Members, Node, Start, StepError,
    uninitialized_response,
};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine as _, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::RaftMessage;

const GROUP: RegionId = RegionId(7);
const OWN: PeerId = PeerId(3);
const VOTE: u32 = 5;
const VOTE_RESPONSE: u32 = 6;
const PREVOTE: u32 = 17;
const PREVOTE_RESPONSE: u32 = 18;

struct Machine(Memory);

impl Machine {
    fn new() -> Self {
        Self(Memory::new(FAMILIES.len()))
    }

    fn log(&self) -> LogStore {
        LogStore::open(Arc::new(self.0.clone()), 0).unwrap()
    }

    fn write<T>(&self, fill: impl FnOnce(&mut WriteBatch) -> T) -> T {
        let mut batch = WriteBatch::new();
        let made = fill(&mut batch);
        self.0.write(batch, Durability::Synced).unwrap();
        made
    }

    /// Requests a vote for a log that ends at `last` (index, term). Returns whether it was granted,
    /// and the term.
    fn request_vote(
        &self,
        kind: u32,
        from: u64,
        to: PeerId,
        term: u64,
        last: (u64, u64),
    ) -> Option<(bool, u64)> {
        let request = RaftMessage {
            kind,
            from,
            to: to.0,
            term,
            index: last.0,
            log_term: last.1,
            ..RaftMessage::default()
        };
        let log = self.log();
        let response =
            self.write(|batch| log.vote_uninitialized(GROUP, &request, batch).unwrap())?;
        assert_eq!((response.from, response.to), (to.0, from));
        let kinds = [(VOTE, VOTE_RESPONSE), (PREVOTE, PREVOTE_RESPONSE)];
        assert!(kinds.contains(&(kind, response.kind)));
        self.0.power_loss(0);
        Some((!response.reject, response.term))
    }

    fn vote(&self, from: u64, term: u64) -> Option<(bool, u64)> {
        self.request_vote(VOTE, from, OWN, term, (5, 5))
    }

    fn node(&self, start: Start) -> Node {
        let members = Members {
            voters: vec![PeerId(1), PeerId(2), OWN],
            ..Members::default()
        };
        let config = Config::new(GROUP, OWN, 9, 1);
        Node::open(config, self.log(), members, FIRST_INDEX, start, Moment(1)).unwrap()
    }

    /// Requests a vote from the replica after it has been created.
    fn request_vote_once_created(
        &self,
        start: Start,
        from: u64,
        term: u64,
    ) -> Result<bool, StepError> {
        let mut node = self.node(start);
        let now = Moment(60_000_000_000);
        let request = RaftMessage {
            kind: VOTE,
            from,
            to: OWN.0,
            term,
            index: 9,
            log_term: 8,
            ..RaftMessage::default()
        };
        node.step(request, now)?;
        let mut batch = WriteBatch::new();
        let ready = node.ready(&mut batch, now).unwrap();
        self.0.write(batch, Durability::Synced).unwrap();
        let mut sent = ready.send_now.clone();
        sent.extend(node.persisted(ready, now));
        let response = sent.iter().find(|sent| sent.kind == VOTE_RESPONSE).unwrap();
        Ok(!response.reject)
    }
}

#[test]
fn one_vote_per_term_across_power_loss() {
    let machine = Machine::new();
    assert_eq!(
        machine.request_vote(PREVOTE, 1, OWN, 6, (5, 5)),
        Some((true, 6))
    );
    assert_eq!(
        machine.log().groups().unwrap(),
        [],
        "a pre-vote is not persisted"
    );
    assert_eq!(machine.vote(1, 6), Some((true, 6)));
    assert_eq!(machine.vote(2, 6), Some((false, 6)));
    assert_eq!(machine.vote(1, 6), Some((true, 6)));
    assert_eq!(
        machine.request_vote(PREVOTE, 2, OWN, 6, (5, 5)),
        Some((false, 6))
    );
    assert_eq!(
        machine.request_vote(PREVOTE, 2, OWN, 7, (5, 5)),
        Some((true, 7))
    );
    assert_eq!(machine.vote(2, 7), Some((true, 7)));
    assert_eq!(machine.vote(1, 6), Some((false, 7)), "an earlier term");
    assert_eq!(machine.log().owner(GROUP).unwrap(), None);
}

#[test]
fn votes_only_for_an_initial_log_or_the_previous_candidate() {
    let machine = Machine::new();
    assert_eq!(machine.request_vote(VOTE, 1, OWN, 6, (6, 6)), None);
    assert_eq!(machine.request_vote(VOTE, 1, OWN, 6, (5, 6)), None);
    assert_eq!(machine.vote(1, 6), Some((true, 6)));
    assert_eq!(
        machine.request_vote(VOTE, 1, OWN, 7, (6, 6)),
        Some((true, 7))
    );
    assert_eq!(machine.request_vote(PREVOTE, 2, OWN, 8, (6, 6)), None);
    assert_eq!(machine.request_vote(VOTE, 2, OWN, 8, (6, 6)), None);
}

#[test]
fn invalid_requests_are_ignored() {
    let machine = Machine::new();
    assert_eq!(machine.vote(OWN.0, 6), None);
    assert_eq!(machine.vote(0, 6), None);
    assert_eq!(machine.vote(1, 5), None, "every group begins with term 5");
    assert_eq!(machine.vote(1, u64::MAX), None);
    assert_eq!(machine.request_vote(3, 1, OWN, 6, (5, 5)), None);
    assert_eq!(machine.request_vote(77, 1, OWN, 6, (5, 5)), None);
    let nothing = uninitialized_response(&RaftMessage {
        kind: VOTE,
        ..RaftMessage::default()
    });
    assert_eq!(nothing, None);
}

#[test]
fn a_replica_made_by_a_split_keeps_the_vote() {
    let machine = Machine::new();
    assert_eq!(machine.vote(1, 6), Some((true, 6)));
    let log = machine.log();
    assert!(machine.write(|batch| log.bootstrap(GROUP, OWN, batch).unwrap()));
    assert!(!machine.write(|batch| log.bootstrap(GROUP, OWN, batch).unwrap()));
    assert_eq!(log.owner(GROUP).unwrap(), Some(OWN));
    assert_eq!(machine.vote(1, 7), None, "the peer is initialized now");
    assert_eq!(
        machine.request_vote_once_created(Start::Bootstrap, 2, 6),
        Ok(false)
    );
    assert_eq!(
        machine.request_vote_once_created(Start::Restart, 1, 6),
        Ok(true)
    );
    assert_eq!(
        machine.request_vote_once_created(Start::Restart, 2, 7),
        Ok(true)
    );
}

#[test]
fn a_replica_made_by_a_snapshot_keeps_the_vote() {
    for (snapshot_term, given) in [(5, false), (6, false), (7, true)] {
        let machine = Machine::new();
        assert_eq!(machine.vote(1, 6), Some((true, 6)));
        let log = machine.log();
        let snapshot = LogPosition {
            index: Index(5),
            term: Term(snapshot_term),
        };
        machine.write(|batch| log.reset(GROUP, OWN, snapshot, batch).unwrap());
        assert_eq!(log.owner(GROUP).unwrap(), Some(OWN));
        let term = snapshot_term.max(6);
        let asked = machine.request_vote_once_created(Start::Restart, 2, term);
        assert_eq!(asked, Ok(given), "snapshot of term {snapshot_term}");
    }
}

#[test]
fn a_later_replica_of_the_region_starts_afresh() {
    let machine = Machine::new();
    assert_eq!(machine.vote(1, 6), Some((true, 6)));
    let later = PeerId(9);
    assert_eq!(
        machine.request_vote(VOTE, 2, later, 6, (5, 5)),
        Some((true, 6))
    );
    assert_eq!(machine.vote(1, 6), None, "the earlier peer is superseded");
    let log = machine.log();
    assert!(machine.write(|batch| log.bootstrap(GROUP, OWN, batch).unwrap()));
    assert_eq!(machine.node(Start::Bootstrap).term(), Term(5));
}
