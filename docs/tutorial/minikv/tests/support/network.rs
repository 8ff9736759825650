//! A group on a simulated network. One seed decides every delay and fault, so a failure repeats
//! exactly. Raft's promises are checked after each event.
// FILE OF STEP 2

use super::timeline::{Timeline, show_message, show_node, show_request};
use minikv::api::{Error, Reply, Request};
use minikv::log::{Entry, Index, Term};
use minikv::message::{Body, Message, NodeId};
use minikv::node::{Node, Ticket};
use minikv::raft::Raft;
use std::collections::{BTreeMap, BTreeSet};

/// The units of simulated time in one tick.
const TICK: u64 = 5;
/// A wait fails after this much simulated time.
const PATIENCE: u64 = 3000;
/// More messages than this at one moment fail the test.
const MAX_ARRIVALS: usize = 5000;

struct Committed {
    entry: Entry,
    by: NodeId,
    in_term: Term,
}

/// Enough of a node's state to tell whether an event changed it.
#[derive(PartialEq)]
struct Summary {
    role: &'static str,
    term: Term,
    voted_for: Option<NodeId>,
    last_index: Index,
    last_term: Term,
    commit: Index,
}

impl Summary {
    fn of(raft: &Raft) -> Self {
        Self {
            role: raft.role_name(),
            term: raft.term,
            voted_for: raft.voted_for,
            last_index: raft.log.last_index(),
            last_term: raft.log.last_term(),
            commit: raft.commit,
        }
    }
}

pub struct Network<N> {
    pub now: u64,
    pub size: u64,
    pub random: fastrand::Rng,
    /// Whether messages are lost, repeated and delayed, and partitions come and go.
    pub has_faults: bool,
    pub has_restarts: bool,
    pub answers: BTreeMap<Ticket, Result<Reply, Error>>,
    pub nodes: BTreeMap<NodeId, N>,
    build: fn(Raft) -> N,
    /// The messages under way, by their time of arrival.
    in_flight: BTreeMap<u64, Vec<Message>>,
    /// The nodes that reach only each other.
    cut_off: BTreeSet<NodeId>,
    last_ticket: Ticket,
    leaders: BTreeMap<Term, NodeId>,
    committed: Vec<Committed>,
    pub timeline: Timeline,
}

impl<N: Node> Network<N> {
    pub fn new(seed: u64, size: u64, build: fn(Raft) -> N) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let nodes = (1..=size)
            .map(|id| (id, build(Raft::new(id, size, random.u64(..)))))
            .collect();
        Self {
            now: 0,
            size,
            random,
            has_faults: false,
            has_restarts: false,
            answers: BTreeMap::new(),
            nodes,
            build,
            in_flight: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            last_ticket: 0,
            leaders: BTreeMap::new(),
            committed: Vec::new(),
            timeline: Timeline::new(Some(seed)),
        }
    }

    fn note(&mut self, text: String) {
        self.timeline.note(format!("{:>4}  {text}", self.now));
    }

    fn node(&mut self, id: NodeId) -> &mut N {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn raft(&mut self, id: NodeId) -> &mut Raft {
        self.node(id).raft()
    }

    pub fn any_node(&mut self) -> NodeId {
        self.random.u64(1..=self.size)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.u32(..count) == 0
    }

    pub fn partition(&mut self, nodes: &[NodeId]) {
        self.cut_off = nodes.iter().copied().collect();
        self.note(format!("PARTITION cuts off nodes {:?}", self.cut_off));
    }

    pub fn heal(&mut self) {
        self.cut_off.clear();
        self.has_faults = false;
        self.has_restarts = false;
        self.note("HEALED: no more faults".into());
    }

    /// Replaces a node with one that knows only its durable state.
    pub fn restart(&mut self, id: NodeId) {
        let mut raft = Raft::new(id, self.size, self.random.u64(..));
        raft.restore(self.raft(id).durable());
        self.note(format!("RESTART n{id} => {}", show_node(&raft)));
        self.nodes.insert(id, (self.build)(raft));
    }

    /// Lets one unit of time pass.
    pub fn step(&mut self) {
        self.now += 1;
        if self.has_faults && self.one_in(100) {
            let nodes: Vec<_> = (0..self.size / 2).map(|_| self.any_node()).collect();
            self.partition(&nodes);
        }
        if self.has_restarts && self.one_in(120) {
            let id = self.any_node();
            self.restart(id);
        }
        let arrivals = self.in_flight.remove(&self.now).unwrap_or_default();
        assert!(
            arrivals.len() < MAX_ARRIVALS,
            "message storm: the nodes answer each other without end"
        );
        for message in arrivals {
            if self.cut_off.contains(&message.from) != self.cut_off.contains(&message.to) {
                continue;
            }
            let id = message.to;
            let before = Summary::of(self.raft(id));
            self.timeline.delivering = Some(message.clone());
            self.raft(id).step(message.clone());
            self.timeline.delivering = None;
            if self.timeline.is_full || before != Summary::of(self.raft(id)) {
                self.check(id, before, show_message(&message));
            }
            self.flush(id);
        }
        for id in 1..=self.size {
            if (self.now + id).is_multiple_of(TICK) {
                let before = Summary::of(self.raft(id));
                self.raft(id).tick();
                if before != Summary::of(self.raft(id)) {
                    self.check(id, before, format!("n{id} times out"));
                }
                self.flush(id);
            }
        }
    }

    /// Notes an event of one node, and checks Raft's promises.
    fn check(&mut self, id: NodeId, before: Summary, event: String) {
        let state = show_node(self.raft(id));
        self.note(format!("{event:<46} => n{id} {state}"));
        let raft = self.nodes.get_mut(&id).unwrap().raft();
        let term = raft.term;
        if term == before.term && before.voted_for.is_some() {
            assert!(
                raft.voted_for == before.voted_for,
                "n{id} changed its vote within term {term}"
            );
        }
        assert!(
            raft.commit >= before.commit,
            "n{id} lowered its commit index"
        );
        assert!(
            raft.commit <= raft.log.last_index(),
            "n{id} has a commit index beyond its log"
        );
        if raft.is_leader() {
            let first = *self.leaders.entry(term).or_insert(id);
            assert!(
                first == id,
                "two leaders in term {term}: n{first} and n{id}"
            );
        }
        for (index, known) in (1..).zip(&self.committed) {
            if index <= raft.commit || (raft.is_leader() && term > known.in_term) {
                assert!(
                    raft.log.get(index) == Some(&known.entry),
                    "committed entry lost: n{} committed {index}@{} in term {}, but n{id} has {:?} there",
                    known.by,
                    known.entry.term,
                    known.in_term,
                    raft.log.get(index)
                );
            }
        }
        for index in self.committed.len() + 1..=raft.commit {
            let entry = raft.log.get(index).unwrap().clone();
            self.committed.push(Committed {
                entry,
                by: id,
                in_term: term,
            });
        }
    }

    /// Takes a node's answers and messages.
    fn flush(&mut self, id: NodeId) {
        for answer in self.node(id).poll() {
            let ticket = answer.ticket;
            self.note(format!("n{id} answers #{ticket}: {:?}", answer.result));
            let earlier = self.answers.insert(ticket, answer.result);
            assert!(earlier.is_none(), "request #{ticket} was answered twice");
        }
        for message in std::mem::take(&mut self.raft(id).outbox) {
            if self.has_faults && self.one_in(10) {
                continue;
            }
            if self.has_faults && self.one_in(20) {
                self.transmit(message.clone());
            }
            self.transmit(message);
        }
    }

    fn transmit(&mut self, mut message: Message) {
        let mut delay = self.random.u64(1..=3);
        if self.has_faults && self.one_in(10) {
            delay += self.random.u64(..100);
        }
        // A shorter batch is as valid, and shows with short logs what `MAX_BATCH` does to long ones.
        if self.has_faults
            && self.one_in(3)
            && let Body::Append(append) = &mut message.body
        {
            append.entries.truncate(1);
        }
        self.in_flight
            .entry(self.now + delay)
            .or_default()
            .push(message);
    }

    pub fn run_for(&mut self, time: u64) {
        for _ in 0..time {
            self.step();
        }
    }

    pub fn wait<T>(&mut self, what: &str, mut look: impl FnMut(&mut Self) -> Option<T>) -> T {
        for _ in 0..PATIENCE {
            if let Some(found) = look(self) {
                return found;
            }
            self.step();
        }
        for id in 1..=self.size {
            let state = show_node(self.raft(id));
            self.note(format!("n{id} ends as {state}"));
        }
        panic!("no progress: gave up waiting for {what}");
    }

    /// Waits for a leader whose whole log is committed on every node that is not cut off.
    pub fn settle(&mut self) -> NodeId {
        let ids: Vec<_> = (1..=self.size)
            .filter(|id| !self.cut_off.contains(id))
            .collect();
        self.wait("a leader whose log all nodes commit", |net| {
            let leader = *ids.iter().find(|id| net.raft(**id).is_leader())?;
            let goal = Summary::of(net.raft(leader));
            let follows = |raft: &Raft| raft.term == goal.term && raft.commit == goal.last_index;
            ids.iter()
                .all(|id| follows(net.raft(*id)))
                .then_some(leader)
        })
    }

    pub fn submit(&mut self, id: NodeId, request: Request) -> Ticket {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let event = format!("#{ticket} to n{id}: {}", show_request(&request));
        let before = Summary::of(self.raft(id));
        if let Err(error) = self.node(id).submit(ticket, request) {
            if self.timeline.is_full || !self.has_faults {
                self.note(format!("{event:<46} => {error:?}"));
            }
            self.answers.insert(ticket, Err(error));
        } else {
            self.check(id, before, event);
        }
        self.flush(id);
        ticket
    }

    pub fn call(&mut self, id: NodeId, request: Request) -> Result<Reply, Error> {
        let ticket = self.submit(id, request);
        self.wait("an answer", |net| net.answers.get(&ticket).cloned())
    }
}
