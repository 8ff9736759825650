//! Step 3: the replicated store, its reads and its retries.
// FILE OF STEP 3

use crate::support::timeline::{Timeline, seeds};
use crate::support::{network::Network, process::Processes, *};
use minikv::api::{Error, Reply, Request, encode};
use minikv::group::{GroupClient, MAX_ATTEMPTS};
use minikv::log::{Entry, Index, Term};
use minikv::map::Map;
use minikv::message::{Append, Body, Message, NodeId};
use minikv::node::{Node, Ticket};
use minikv::raft::{Raft, Role};
use minikv::replica::{Replica, StateMachine};
use minikv::store::Store;
use minikv::transport::Transport;
use std::collections::BTreeMap;

/// A state machine without sessions, for the tasks before 3.5.
#[derive(Default)]
struct Plain {
    map: Map,
    writes: usize,
}

impl StateMachine for Plain {
    fn read(&self, request: &Request) -> Result<Reply, Error> {
        self.map.read(request)
    }

    fn write(&mut self, request: &Request) -> Result<Reply, Error> {
        self.writes += 1;
        self.map.write(request)
    }
}

fn network<M: StateMachine + Default>(seed: u64) -> Network<Replica<M>> {
    Network::new(seed, 3, |raft| Replica::new(raft, M::default()))
}

/// Returns the leader of term 1, whose log holds its no-op.
fn lone_leader() -> Replica<Plain> {
    leader_of_term(1, 0)
}

/// Returns a leader whose log holds `older` no-ops of term 1, and then its own.
fn leader_of_term(term: Term, older: Index) -> Replica<Plain> {
    let mut raft = Raft::new(1, 3, 1);
    for _ in 0..older {
        raft.log.push(Entry {
            term: 1,
            command: None,
        });
    }
    raft.term = term - 1;
    raft.timer = 1;
    raft.tick();
    raft.step(Message {
        from: 2,
        to: 1,
        term,
        body: Body::Vote,
    });
    Replica::new(raft, Plain::default())
}

fn answers(replica: &mut Replica<Plain>) -> Vec<(Ticket, Result<Reply, Error>)> {
    let answers = replica.poll().into_iter();
    answers
        .map(|answer| (answer.ticket, answer.result))
        .collect()
}

#[test]
fn task_3_1_a_write_goes_into_the_leaders_log() {
    let mut replica = lone_leader();
    let request = put(id(1, 1), "k", "v");
    assert_eq!(replica.submit(1, request.clone()), Ok(()));
    let entry = Entry {
        term: 1,
        command: Some(encode(&request)),
    };
    assert_eq!(replica.raft.log.get(2), Some(&entry));
    assert_eq!(
        replica.machine.writes, 0,
        "the write was applied before it committed"
    );
    replica.raft.role = Role::Follower;
    assert_eq!(replica.submit(2, request), Err(Error::NotLeader));
}

#[test]
fn task_3_1_each_client_waits_for_its_own_entry() {
    let mut replica = leader_of_term(7, 3);
    for (sequence, ticket) in (1..).zip([40, 12, 31]) {
        let request = put(id(1, sequence), "k", "v");
        assert_eq!(replica.submit(ticket, request), Ok(()));
    }
    replica.raft.role = Role::Follower;
    assert_eq!(
        replica.submit(50, put(id(2, 1), "k", "v")),
        Err(Error::NotLeader)
    );
    let waiting = replica.waiting.iter();
    let waiting = waiting.map(|(index, one)| (*index, one.ticket, one.term));
    assert_eq!(
        waiting.collect::<Vec<_>>(),
        [(5, 40, 7), (6, 12, 7), (7, 31, 7)],
        "each accepted request should wait with its entry's index, its ticket and the current term"
    );
}

#[test]
fn task_3_2_each_client_is_answered_once_its_entry_commits() {
    let mut replica = leader_of_term(7, 3);
    for (sequence, ticket) in (1..).zip([40, 12, 31, 25]) {
        let request = put(id(1, sequence), "k", &format!("v{sequence}"));
        replica.submit(ticket, request).unwrap();
    }
    replica.raft.commit = 7;
    assert_eq!(
        answers(&mut replica),
        [(40, NO_VALUE), (12, value("v1")), (31, value("v2"))],
        "entries 5 to 7 have committed together, and entry 8 has not"
    );
    for _ in 0..3 {
        assert_eq!(answers(&mut replica), [], "nothing new has committed");
        assert_eq!(replica.machine.writes, 3, "three writes have committed");
    }

    // The next leader keeps entry 8, and commits it.
    let append = Append {
        prev_index: 8,
        prev_term: 7,
        entries: vec![Entry {
            term: 9,
            command: None,
        }],
        commit: 9,
    };
    replica.raft.step(Message {
        from: 2,
        to: 1,
        term: 9,
        body: Body::Append(append),
    });
    assert_eq!(
        answers(&mut replica),
        [(25, value("v3"))],
        "entry 8 still has the term in which it was proposed, so its client gets the result"
    );
}

#[test]
fn task_3_2_every_replica_applies_every_entry_once() {
    for seed in seeds(3) {
        let mut net = network::<Plain>(seed);
        let leader = net.settle();
        assert_eq!(net.call(leader, put(id(1, 1), "k", "old")), NO_VALUE);
        assert!(
            is_invalid(net.call(leader, Request::Admin("nonsense".into()))),
            "the machine's error is the answer"
        );
        assert_eq!(net.call(leader, put(id(1, 2), "k", "new")), value("old"));
        net.restart(leader);
        net.settle();
        for (id, replica) in &net.nodes {
            assert_eq!(
                replica.machine.writes, 3,
                "n{id} should apply three commands"
            );
            assert_eq!(replica.machine.read(&get("k")), value("new"));
        }
    }
}

#[test]
fn task_3_2_a_replaced_entry_is_not_acknowledged() {
    for command in [Some(encode(&put(id(2, 1), "k", "theirs"))), None] {
        let mut replica = lone_leader();
        replica.submit(1, put(id(1, 1), "k", "mine")).unwrap();
        assert!(
            replica.poll().is_empty(),
            "the write was answered before it committed"
        );
        let writes = usize::from(command.is_some());
        let append = Append {
            prev_index: 1,
            prev_term: 1,
            entries: vec![Entry { term: 2, command }],
            commit: 2,
        };
        replica.raft.step(Message {
            from: 2,
            to: 1,
            term: 2,
            body: Body::Append(append),
        });
        let answers = replica.poll();
        assert_eq!(answers.len(), 1, "the waiting client should get one answer");
        let result = &answers[0].result;
        assert!(
            matches!(result, Err(Error::NotLeader | Error::Unavailable(_))),
            "lost write: a new leader replaced the entry, but its client was told {result:?}"
        );
        assert_eq!(
            replica.machine.writes, writes,
            "the new leader's entry should be applied"
        );
    }
}

#[test]
fn task_3_3_a_deposed_leader_serves_no_stale_read() {
    for seed in seeds(3) {
        let mut net = network::<Plain>(seed);
        let old = net.settle();
        net.call(old, put(id(1, 1), "k", "old")).unwrap();
        net.partition(&[old]);
        let new = net.settle();
        net.call(new, put(id(1, 2), "k", "new")).unwrap();
        for request in [get("k"), scan("..", 9)] {
            let ticket = net.submit(old, request);
            net.run_for(100);
            if let Some(Ok(reply)) = net.answers.get(&ticket) {
                panic!(
                    "stale read: the deposed leader n{old} answered {reply:?} after n{new} acknowledged k=new"
                );
            }
        }
        assert_eq!(net.call(new, get("k")), value("new"));
        assert_eq!(
            net.call(new, scan("..", 9)),
            Ok(Reply::Pairs(pairs("k=new")))
        );
    }
}

#[test]
fn task_3_3_a_new_leader_serves_no_stale_read() {
    for seed in seeds(3) {
        let mut net = network::<Plain>(seed);
        let old = net.settle();
        let follower = old % 3 + 1;
        let ticket = net.submit(follower, get("k"));
        assert_eq!(
            net.answers.get(&ticket),
            Some(&Err(Error::NotLeader)),
            "a follower should refuse a read"
        );
        net.call(old, put(id(1, 1), "k", "v")).unwrap();
        net.partition(&[old]);
        // The winner has the entry, but may not know yet that it is committed.
        let new = net.wait("a new leader", |net| {
            (1..=3).find(|id| *id != old && net.raft(*id).is_leader())
        });
        assert_eq!(
            net.call(new, get("k")),
            value("v"),
            "stale read: the new leader n{new} has not applied an acknowledged write"
        );
    }
}

/// A group in which node 1 is down, node 2 follows, and node 3 gives a fixed answer.
struct Scripted {
    answer: Result<Reply, Error>,
    asked: Vec<NodeId>,
    pauses: usize,
}

impl Transport for Scripted {
    async fn send(&mut self, group: &str, node: NodeId, request: Request) -> Result<Reply, Error> {
        assert_eq!(group, "g");
        assert_eq!(request, the_write(), "a retry must be the same request");
        self.asked.push(node);
        assert!(
            self.asked.len() <= 4 * MAX_ATTEMPTS,
            "the client never gives up"
        );
        match node {
            1 => Err(Error::Unavailable("down".into())),
            2 => Err(Error::NotLeader),
            3 => self.answer.clone(),
            _ => panic!("there is no node {node}"),
        }
    }

    async fn pause(&mut self) {
        self.pauses += 1;
    }
}

fn the_write() -> Request {
    put(id(1, 1), "k", "v")
}

fn scripted(answer: Result<Reply, Error>) -> GroupClient<Scripted> {
    GroupClient::new(Scripted {
        answer,
        asked: Vec::new(),
        pauses: 0,
    })
}

#[tokio::test]
async fn task_3_4_the_client_finds_and_remembers_the_leader() {
    let mut client = scripted(NO_VALUE);
    assert_eq!(client.call("g", the_write()).await, NO_VALUE);
    client.transport.asked.clear();
    assert_eq!(client.call("g", the_write()).await, NO_VALUE);
    assert_eq!(client.transport.asked, [3], "the client forgot the leader");
}

#[tokio::test]
async fn task_3_4_the_client_knows_when_to_stop() {
    for error in [Error::Invalid("bad".into()), Error::WrongGroup] {
        let mut client = scripted(Err(error.clone()));
        assert_eq!(client.call("g", the_write()).await, Err(error));
        assert!(
            client.transport.asked.len() < MAX_ATTEMPTS,
            "a retry cannot cure this error"
        );
    }
    let mut client = scripted(Err(Error::NotLeader));
    let result = client.call("g", the_write()).await;
    assert!(
        matches!(result, Err(Error::Unavailable(_))),
        "a group without a leader is unavailable, not {result:?}"
    );
    assert!(
        client.transport.pauses >= MAX_ATTEMPTS / 4,
        "the client does not wait long enough for an election"
    );
}

/// Groups whose leaders the test chooses.
#[derive(Default)]
struct Elected {
    leaders: BTreeMap<&'static str, NodeId>,
    /// The number of attempts that fail before the election ends.
    failures: usize,
    asked: Vec<NodeId>,
}

impl Transport for Elected {
    async fn send(&mut self, group: &str, node: NodeId, request: Request) -> Result<Reply, Error> {
        assert_eq!(request, the_write(), "a retry must be the same request");
        assert!((1..=3).contains(&node), "there is no node {node}");
        self.asked.push(node);
        assert!(
            self.asked.len() <= 4 * MAX_ATTEMPTS,
            "the client never gives up"
        );
        if self.asked.len() <= self.failures {
            return Err(Error::Unavailable("no answer".into()));
        }
        if node == self.leaders[group] {
            NO_VALUE
        } else {
            Err(Error::NotLeader)
        }
    }

    async fn pause(&mut self) {}
}

#[tokio::test]
async fn task_3_4_the_client_follows_every_change_of_leader() {
    let mut client = GroupClient::new(Elected::default());
    for failures in [0, 1, 2, 7, MAX_ATTEMPTS - 3] {
        for leader in [3, 1, 2, 1, 3, 2] {
            client.transport.leaders.insert("g", leader);
            client.transport.failures = failures;
            client.transport.asked.clear();
            assert_eq!(
                client.call("g", the_write()).await,
                NO_VALUE,
                "n{leader} leads after {failures} failed attempts, and the client asked {:?}",
                client.transport.asked
            );
        }
    }
}

#[tokio::test]
async fn task_3_4_each_group_has_its_own_leader() {
    let mut client = GroupClient::new(Elected::default());
    client.transport.leaders = BTreeMap::from([("g", 2), ("h", 3), ("i", 1)]);
    for _ in 0..3 {
        client.transport.asked.clear();
        for group in ["g", "h", "i"] {
            assert_eq!(client.call(group, the_write()).await, NO_VALUE);
        }
    }
    assert_eq!(
        client.transport.asked,
        [2, 3, 1],
        "the client should remember the leader of each group"
    );
}

#[test]
fn task_3_5_a_retry_applies_once_even_on_a_new_leader() {
    for seed in seeds(3) {
        let mut net = network::<Store>(seed);
        let old = net.settle();
        let first = put(id(1, 1), "k", "first");
        assert_eq!(net.call(old, first.clone()), NO_VALUE);
        assert_eq!(net.call(old, put(id(2, 1), "k", "second")), value("first"));
        net.partition(&[old]);
        let new = net.settle();
        let answer = net.call(new, first);
        assert_eq!(
            net.call(new, get("k")),
            value("second"),
            "a retry applied twice, and undid another client's write"
        );
        assert_eq!(answer, NO_VALUE, "a retry should get the original answer");
    }
}

#[test]
fn task_3_5_a_delayed_older_write_is_not_applied() {
    let mut store = Store::default();
    assert_eq!(store.write(&put(id(1, 1), "k", "v")), NO_VALUE);
    assert_eq!(store.write(&delete(id(1, 5), "k")), value("v"));
    let answer = store.write(&put(id(1, 1), "k", "v"));
    assert_eq!(
        store.read(&get("k")),
        NO_VALUE,
        "an old write applied twice, with the answer {answer:?}"
    );
    assert_eq!(
        store.write(&delete(id(1, 5), "k")),
        value("v"),
        "a retry should get the original answer"
    );
    assert!(is_invalid(store.write(&Request::Admin("nonsense".into()))));
}

#[test]
fn task_3_5_every_retry_gets_the_original_answer() {
    let mut store = Store::default();
    store.map.pairs.insert("k".into(), "0".into());
    let mut last = 0;
    // A client also writes to other groups, so a store sees gaps between its numbers.
    for sequence in [4, 5, 9, 20] {
        let write = put(id(7, sequence), "k", "mine");
        let original = value(&last.to_string());
        assert_eq!(store.write(&write), original, "write {sequence} is new");
        for retry in 1..=3 {
            last += 1;
            let other = put(id(3, last), "k", &last.to_string());
            assert!(
                store.write(&other).is_ok(),
                "each client has its own numbers"
            );
            let late = store.write(&delete(id(7, sequence - 1), "k"));
            assert!(
                is_invalid(late),
                "write {} should be refused after write {sequence}",
                sequence - 1
            );
            let answer = store.write(&write);
            assert_eq!(
                store.read(&get("k")),
                value(&last.to_string()),
                "retry {retry} of write {sequence} was applied"
            );
            assert_eq!(
                answer, original,
                "retry {retry} of write {sequence} should get the original answer"
            );
        }
    }
}

/// A request that its client repeats until it is answered.
struct Pending {
    request: Request,
    start: u64,
    node: NodeId,
    ticket: Ticket,
    sent: u64,
}

struct Finished {
    ticket: Ticket,
    /// The length of the timeline when the answer arrived.
    events: usize,
    start: u64,
    end: u64,
    wrote: Option<String>,
    saw: Option<String>,
}

impl Finished {
    fn describe(&self) -> String {
        let saw = self.saw.as_deref().unwrap_or("no value");
        let action = match &self.wrote {
            Some(value) => format!("replaced {saw} with {value}"),
            None => format!("read {saw}"),
        };
        format!(
            "#{}, which {action} between times {} and {}",
            self.ticket, self.start, self.end
        )
    }
}

/// Lets a client take its answer, or retry on the next node.
fn pursue(net: &mut Network<Replica<Store>>, pending: &mut Pending) -> Option<Finished> {
    let answer = net.answers.remove(&pending.ticket);
    if let Some(Ok(Reply::Value(saw))) = answer {
        let wrote = match &pending.request {
            Request::Put { value, .. } => Some(value.clone()),
            _ => None,
        };
        return Some(Finished {
            ticket: pending.ticket,
            events: net.timeline.length(),
            start: pending.start,
            end: net.now,
            wrote,
            saw,
        });
    }
    if answer.is_some() || net.now > pending.sent + 30 {
        pending.node = pending.node % net.size + 1;
        pending.ticket = net.submit(pending.node, pending.request.clone());
        pending.sent = net.now;
    }
    None
}

/// Every put has a unique value and returns the one before it, which reveals the order of all
/// puts. That order must include each put once, and agree with the clock. If it does not, the
/// timeline ends at the wrong answer.
fn check_linearizable(history: &[Finished], timeline: &mut Timeline) {
    let mut values = vec![None];
    let mut puts: Vec<_> = history.iter().filter(|one| one.wrote.is_some()).collect();
    while let Some(next) = puts.iter().position(|put| Some(&put.saw) == values.last()) {
        values.push(puts.remove(next).wrote.clone());
    }
    if let Some(first) = puts.first() {
        // A put that applies twice reports only what it replaced the second time.
        let repeated = puts.iter().find(|put| put.wrote == first.saw);
        let wrong = repeated.unwrap_or(first);
        timeline.rewind(wrong.events);
        panic!(
            "a write was lost or applied twice: no order of the puts explains {}",
            wrong.describe()
        );
    }
    let place = |one: &Finished| {
        let seen = values.iter().position(|value| *value == one.saw);
        2 * seen.expect("a read returned a value that nobody wrote")
            + usize::from(one.wrote.is_some())
    };
    for earlier in history {
        for later in history.iter().filter(|later| later.start > earlier.end) {
            if place(later) < place(earlier) {
                timeline.rewind(later.events);
                panic!(
                    "stale read: {}, began after the answer to {}",
                    later.describe(),
                    earlier.describe()
                );
            }
        }
    }
}

#[test]
fn task_3_5_the_store_is_linearizable_under_faults() {
    for seed in seeds(20) {
        let mut net = network::<Store>(seed);
        net.has_faults = true;
        net.has_restarts = true;
        let mut clients = [None, None, None];
        let mut history = Vec::new();
        for round in 1..=150 {
            net.run_for(10);
            for (client, slot) in (1..).zip(&mut clients) {
                let pending = slot.get_or_insert_with(|| {
                    let request = if net.random.bool() {
                        get("k")
                    } else {
                        put(id(client, round), "k", &format!("{client}.{round}"))
                    };
                    let node = net.any_node();
                    let ticket = net.submit(node, request.clone());
                    Pending {
                        request,
                        start: net.now,
                        node,
                        ticket,
                        sent: net.now,
                    }
                });
                if let Some(finished) = pursue(&mut net, pending) {
                    history.push(finished);
                    *slot = None;
                }
            }
        }
        net.heal();
        net.settle();
        for pending in clients.iter_mut().flatten() {
            history.push(net.wait("an answer", |net| pursue(net, pending)));
        }
        check_linearizable(&history, &mut net.timeline);
    }
}

#[test]
fn run_3_no_write_is_lost_while_nodes_are_killed() {
    let nodes = ["store data 1", "store data 2", "store data 3"];
    let mut all = Processes::new();
    for node in nodes {
        all.start_server(node);
    }
    let counter = "group data count n 15";
    all.start(counter);
    all.wait("the first write", |all| {
        all.run("group data get n").parse::<u32>().ok()
    });
    let leader = all.leader();
    all.kill(&leader);
    all.wait_for(counter, "none lost and none applied twice");
    for node in nodes.iter().filter(|node| **node != leader) {
        all.kill(node);
    }
    for node in nodes {
        all.start_server(node);
    }
    assert_eq!(all.run("group data get n"), "15");
}
