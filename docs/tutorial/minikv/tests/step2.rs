//! Step 2: Raft, first one node at a time, and then as a group on a faulty network.
// FILE OF STEP 2

use crate::support::timeline::{Timeline, seeds, show_message, show_node, terms};
use crate::support::{network::Network, process::Processes};
use minikv::api::{Error, Request};
use minikv::disk;
use minikv::log::{Entry, Index, Term};
use minikv::message::{Append, Body, Message, NodeId};
use minikv::node::{Answer, Node, Ticket};
use minikv::raft::{ELECTION_TICKS, MAX_BATCH, Progress, Raft, Role};
use std::fs;

/// Node 1 of a group of five. The test plays the other four.
struct Probe {
    raft: Raft,
    timeline: Timeline,
}

impl Probe {
    fn follower(term: Term, log: &[Term]) -> Self {
        let mut raft = Raft::new(1, 5, 1);
        raft.term = term;
        for entry in entries(log) {
            raft.log.push(entry);
        }
        let mut probe = Self {
            raft,
            timeline: Timeline::new(None),
        };
        probe.event("n1 starts in a group of five", |_| {});
        probe
    }

    fn leader(term: Term, log: &[Term]) -> Self {
        let mut probe = Self::follower(term, log);
        let progress = Progress {
            next: log.len() + 1,
            matched: 0,
        };
        probe.event("n1 is made leader", |raft| {
            raft.voted_for = Some(1);
            raft.role = Role::Leader {
                followers: (2..=5).map(|id| (id, progress)).collect(),
            };
        });
        probe
    }

    /// Does something to the node, and returns what it sends.
    fn event(&mut self, what: &str, action: impl FnOnce(&mut Raft)) -> Vec<Message> {
        action(&mut self.raft);
        self.timeline.delivering = None;
        self.timeline
            .note(format!("{what:<46} => n1 {}", show_node(&self.raft)));
        for message in &self.raft.outbox {
            self.timeline
                .note(format!("    sends {}", show_message(message)));
        }
        std::mem::take(&mut self.raft.outbox)
    }

    fn time_out(&mut self) -> Vec<Message> {
        self.raft.timer = 1;
        self.event("n1 times out", Raft::tick)
    }

    /// Delivers a message, and returns the answers to its sender.
    fn receive(&mut self, from: NodeId, term: Term, body: Body) -> Vec<Body> {
        let message = Message {
            from,
            to: 1,
            term,
            body,
        };
        self.timeline.delivering = Some(message.clone());
        sent_to(
            from,
            &self.event(&show_message(&message), |raft| raft.step(message)),
        )
    }

    fn votes_for(&mut self, candidate: NodeId, term: Term, log: &[Term]) -> bool {
        self.receive(candidate, term, request_vote(log))
            .contains(&Body::Vote)
    }

    fn confirm(&mut self, follower: NodeId, matched: Index) {
        self.event(
            &format!("n{follower} is known to match up to {matched}"),
            |raft| {
                *raft.progress(follower).unwrap() = Progress {
                    next: matched + 1,
                    matched,
                };
                raft.advance_commit();
            },
        );
    }

    fn progress(&mut self, follower: NodeId) -> Progress {
        *self
            .raft
            .progress(follower)
            .expect("a leader has notes on each follower")
    }

    fn restart(&mut self) {
        self.event("RESTART n1", |raft| {
            let durable = raft.durable();
            *raft = Raft::new(1, 5, 2);
            raft.restore(durable);
        });
    }
}

fn sent_to(node: NodeId, messages: &[Message]) -> Vec<Body> {
    messages
        .iter()
        .filter(|message| message.to == node)
        .map(|message| message.body.clone())
        .collect()
}

fn entries(terms: &[Term]) -> Vec<Entry> {
    terms
        .iter()
        .map(|&term| Entry {
            term,
            command: None,
        })
        .collect()
}

fn request_vote(log: &[Term]) -> Body {
    Body::RequestVote {
        last_index: log.len(),
        last_term: log.last().copied().unwrap_or(0),
    }
}

/// Returns the message that carries the entries `new`, which follow `before` in the leader's log.
fn append(before: &[Term], new: &[Term], commit: Index) -> Body {
    Body::Append(Append {
        prev_index: before.len(),
        prev_term: before.last().copied().unwrap_or(0),
        entries: entries(new),
        commit,
    })
}

fn accepted(matched: Index) -> Body {
    Body::Accepted { matched }
}

#[test]
fn task_2_1_each_timeout_starts_an_election() {
    let mut node = Probe::follower(3, &[1, 1, 2]);
    for term in [4, 5] {
        let sent = node.time_out();
        assert_eq!(node.raft.term, term, "each election has a new term");
        assert_eq!(node.raft.voted_for, Some(1), "a candidate votes for itself");
        assert!(
            matches!(&node.raft.role, Role::Candidate { votes } if votes.iter().eq(&[1])),
            "n1 should be a candidate that counts its own vote"
        );
        assert!(node.raft.timer >= ELECTION_TICKS, "the timer was not reset");
        assert!(
            sent.iter().all(|message| message.term == term),
            "the requests should carry the new term"
        );
        for peer in 2..=5 {
            assert_eq!(sent_to(peer, &sent), [request_vote(&[1, 1, 2])]);
        }
    }
}

#[test]
fn task_2_2_a_newer_term_deposes_a_leader() {
    let mut node = Probe::leader(1, &[1]);
    node.votes_for(2, 3, &[]);
    assert_eq!(
        show_node(&node.raft),
        "follower term=3 vote=- log=[1] commit=0"
    );
}

#[test]
fn task_2_2_a_node_votes_once_per_term() {
    let mut node = Probe::follower(1, &[]);
    node.raft.timer = 1;
    assert!(
        node.votes_for(2, 1, &[]),
        "the first candidate gets the vote"
    );
    assert!(node.raft.timer >= ELECTION_TICKS, "a vote resets the timer");
    assert!(!node.votes_for(3, 1, &[]), "n1 voted twice in term 1");
    assert!(node.votes_for(3, 2, &[]), "a new term brings a new vote");
}

#[test]
fn task_2_2_a_candidate_that_is_behind_gets_no_vote() {
    let mut node = Probe::follower(3, &[1, 2, 2]);
    assert!(
        !node.votes_for(2, 4, &[1, 2]),
        "n1 voted for a shorter log with the same last term"
    );
    assert!(
        !node.votes_for(3, 4, &[1, 1, 1, 1]),
        "n1 voted for a log with an older last term"
    );
    assert!(
        node.votes_for(4, 4, &[1, 2, 2]),
        "an equal log is good enough"
    );
    assert!(
        node.votes_for(5, 5, &[1, 3]),
        "a newer last term beats a longer log"
    );
}

#[test]
fn task_2_3_a_majority_makes_a_leader() {
    let mut node = Probe::follower(1, &[1]);
    node.time_out();
    node.receive(2, 2, Body::Vote);
    node.receive(2, 2, Body::Vote);
    assert!(!node.raft.is_leader(), "two voters of five are no majority");
    node.receive(3, 2, Body::Vote);
    assert!(node.raft.is_leader(), "three voters of five are a majority");
    node.receive(4, 2, Body::Vote);
    assert_eq!(
        node.raft.log.entries_after(0, 9),
        entries(&[1, 2]),
        "a new leader adds one no-op"
    );
    assert_eq!(node.raft.progress(1), None, "the leader is no follower");
    for peer in 2..=5 {
        assert_eq!(node.progress(peer).matched, 0, "nothing is confirmed yet");
        assert!(
            (1..=3).contains(&node.progress(peer).next),
            "`next` is outside the log"
        );
    }
}

#[test]
fn task_2_3_a_follower_ignores_votes() {
    let mut node = Probe::follower(1, &[]);
    for peer in 2..=5 {
        node.receive(peer, 1, Body::Vote);
    }
    assert_eq!(node.raft.role_name(), "follower");
}

#[test]
fn task_2_4_each_follower_is_sent_what_it_lacks() {
    let mut node = Probe::leader(3, &[1, 1, 3]);
    node.raft.commit = 1;
    node.raft.progress(2).unwrap().next = 1;
    node.raft.progress(3).unwrap().next = 3;
    let sent = node.event("tick, with next = 1, 3, 4, 4", Raft::tick);
    assert_eq!(sent_to(2, &sent), [append(&[], &[1, 1, 3], 1)]);
    assert_eq!(sent_to(3, &sent), [append(&[1, 1], &[3], 1)]);
    assert_eq!(sent_to(4, &sent), [append(&[1, 1, 3], &[], 1)]);
}

#[test]
fn task_2_4_a_batch_is_bounded() {
    let mut node = Probe::leader(1, &[1; 2 * MAX_BATCH]);
    node.raft.progress(2).unwrap().next = 1;
    let sent = node.event("tick, with next = 1 for n2", Raft::tick);
    assert!(
        sent_to(2, &sent).contains(&append(&[], &[1; MAX_BATCH], 0)),
        "n2 should get the first MAX_BATCH entries"
    );
}

#[test]
fn task_2_4_only_a_leader_accepts_a_proposal() {
    let command = Some("x".to_owned());
    let mut follower = Raft::new(1, 3, 1);
    assert_eq!(follower.propose(command.clone()), None);
    assert_eq!(follower.log.last_index(), 0);
    let mut node = Probe::leader(3, &[3]);
    assert_eq!(node.raft.propose(command.clone()), Some(2));
    assert_eq!(node.raft.log.get(2), Some(&Entry { term: 3, command }));
    assert_eq!(node.raft.commit, 0, "one copy does not commit an entry");
}

#[test]
fn task_2_5_a_candidate_follows_the_winner() {
    let mut node = Probe::follower(0, &[]);
    node.time_out();
    node.raft.timer = 1;
    assert_eq!(node.receive(2, 1, append(&[], &[1, 1], 1)), [accepted(2)]);
    assert_eq!(
        node.raft.voted_for,
        Some(1),
        "n1 forgot its vote of this term"
    );
    assert_eq!(
        show_node(&node.raft),
        "follower term=1 vote=n1 log=[1 1] commit=1"
    );
    assert!(node.raft.timer >= ELECTION_TICKS, "the timer was not reset");
}

#[test]
fn task_2_5_entries_that_do_not_fit_are_rejected() {
    for before in [&[1, 1, 1][..], &[1, 2]] {
        let mut node = Probe::follower(3, &[1, 1]);
        node.raft.timer = 1;
        let [Body::Rejected { retry_from }] = node.receive(2, 3, append(before, &[3], 2))[..]
        else {
            panic!("n1 lacks the previous entry, and should reject");
        };
        assert!(
            (1..=before.len()).contains(&retry_from),
            "`retry_from` should be from 1 to `prev_index`"
        );
        assert_eq!(node.raft.log.last_term(), 1, "n1 kept a rejected entry");
        assert_eq!(node.raft.commit, 0, "n1 committed without a match");
        assert!(
            node.raft.timer >= ELECTION_TICKS,
            "the leader is alive, so the timer should be reset"
        );
    }
}

#[test]
fn task_2_5_a_conflict_removes_the_rest_of_the_log() {
    let mut node = Probe::follower(3, &[1, 2, 2, 2]);
    assert_eq!(node.receive(2, 3, append(&[], &[1, 3], 0)), [accepted(2)]);
    assert_eq!(terms(&node.raft), [1, 3]);
}

#[test]
fn task_2_5_a_late_message_undoes_nothing() {
    let mut node = Probe::follower(1, &[]);
    node.receive(2, 1, append(&[], &[1, 1, 1], 2));
    for commit in [0, 3] {
        node.receive(2, 1, append(&[], &[1], commit));
        assert_eq!(
            terms(&node.raft),
            [1, 1, 1],
            "a late message changed the log"
        );
        assert!(
            node.raft.commit >= 2,
            "a late message lowered the commit index"
        );
    }
}

#[test]
fn task_2_5_only_compared_entries_are_confirmed_and_committed() {
    let mut node = Probe::follower(2, &[1, 1, 1]);
    let answer = node.receive(2, 2, append(&[1], &[], 3));
    assert_eq!(
        answer,
        [accepted(1)],
        "entries 2 and 3 may not be the leader's"
    );
    assert_eq!(
        node.raft.commit, 1,
        "entries 2 and 3 may not be the leader's"
    );
}

#[test]
fn task_2_6_a_majority_commits_an_entry() {
    let mut node = Probe::leader(1, &[1, 1, 1]);
    node.confirm(2, 3);
    assert_eq!(node.raft.commit, 0, "two copies of five are no majority");
    node.confirm(3, 2);
    assert_eq!(node.raft.commit, 2, "n1, n2 and n3 have entry 2");
    node.confirm(4, 3);
    assert_eq!(node.raft.commit, 3, "n1, n2 and n4 have entry 3");
}

#[test]
fn task_2_6_an_older_terms_entry_is_not_committed_by_counting() {
    let mut node = Probe::leader(4, &[1, 2, 4]);
    node.raft.commit = 1;
    node.confirm(2, 2);
    node.confirm(3, 2);
    assert!(node.raft.commit >= 1, "n1 lowered its commit index");
    assert!(
        node.raft.commit == 1,
        "n1 committed an older term's entry by counting; a node with the log [1 3] can still win and erase it"
    );
    node.confirm(2, 3);
    node.confirm(3, 3);
    assert_eq!(node.raft.commit, 3, "entry 3 commits those before it");
}

#[test]
fn task_2_7_answers_update_the_leaders_notes() {
    let mut node = Probe::leader(1, &[1, 1, 1]);
    let mut sent = node.receive(2, 1, Body::Rejected { retry_from: 3 });
    sent.extend(sent_to(2, &node.event("tick", Raft::tick)));
    assert!(
        matches!(sent.first(), Some(Body::Append(append)) if append.prev_index < 3),
        "a rejection should make the leader go back"
    );
    node.receive(2, 1, accepted(3));
    assert_eq!(
        node.progress(2),
        Progress {
            next: 4,
            matched: 3
        }
    );
    node.receive(2, 1, accepted(1));
    node.receive(2, 1, Body::Rejected { retry_from: 1 });
    assert_eq!(
        node.progress(2).matched,
        3,
        "a late answer lowered `matched`"
    );
    node.receive(3, 1, accepted(3));
    assert_eq!(node.raft.commit, 3, "n1, n2 and n3 have entry 3");
}

/// Raft without an application.
struct Bare(Raft);

impl Node for Bare {
    fn raft(&mut self) -> &mut Raft {
        &mut self.0
    }

    fn submit(&mut self, ticket: Ticket, _: Request) -> Result<(), Error> {
        self.0
            .propose(Some(format!("#{ticket}")))
            .ok_or(Error::NotLeader)?;
        Ok(())
    }

    fn poll(&mut self) -> Vec<Answer> {
        Vec::new()
    }
}

fn proposal() -> Request {
    Request::Admin("propose".into())
}

#[test]
fn task_2_7_a_leader_stays_until_it_is_cut_off() {
    for seed in seeds(10) {
        let mut net = Network::new(seed, 3, Bare);
        let old = net.settle();
        let term = net.raft(old).term;
        net.run_for(300);
        assert_eq!(net.raft(old).term, term, "a healthy leader was deposed");
        net.partition(&[old]);
        net.submit(old, proposal());
        let new = net.settle();
        for _ in 0..2 * MAX_BATCH {
            net.submit(new, proposal());
            net.run_for(5);
        }
        net.heal();
        net.settle();
    }
}

fn propose_under_faults(mut net: Network<Bare>) {
    net.has_faults = true;
    for _ in 0..150 {
        let node = net.any_node();
        net.submit(node, proposal());
        net.run_for(10);
    }
    net.heal();
    net.settle();
}

#[test]
fn task_2_7_logs_agree_on_a_faulty_network() {
    for seed in seeds(30) {
        propose_under_faults(Network::new(seed, 3 + seed % 2 * 2, Bare));
    }
}

#[test]
fn task_2_8_a_vote_survives_a_restart() {
    let mut node = Probe::follower(0, &[]);
    assert!(node.votes_for(2, 1, &[]));
    node.restart();
    assert!(
        !node.votes_for(3, 1, &[]),
        "n1 voted twice in term 1, so both n2 and n3 can become its leader"
    );
}

#[test]
fn task_2_8_a_leader_restarts_as_a_follower_with_its_log() {
    let mut node = Probe::leader(2, &[1, 2]);
    node.restart();
    assert_eq!(
        show_node(&node.raft),
        "follower term=2 vote=n1 log=[1 2] commit=0"
    );
}

#[test]
fn task_2_8_logs_agree_through_restarts() {
    for seed in seeds(50) {
        let mut net = Network::new(seed, 3 + seed % 2 * 2, Bare);
        net.has_restarts = true;
        propose_under_faults(net);
    }
}

#[test]
fn task_2_9_saving_replaces_the_file_whole() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let path = folder.join(disk::FILE_NAME);
    let first = Probe::leader(1, &[1, 1, 1]).raft.durable();
    disk::save(folder, &first).unwrap();
    assert_eq!(disk::load(folder).unwrap(), first);

    // An open file keeps its contents if it is replaced, but not if it is overwritten.
    let old_text = fs::read_to_string(&path).unwrap();
    let old_file = fs::File::open(&path).unwrap();
    let second = Probe::follower(2, &[2]).raft.durable();
    disk::save(folder, &second).unwrap();
    assert_eq!(disk::load(folder).unwrap(), second);
    assert!(
        std::io::read_to_string(old_file).unwrap() == old_text,
        "the file was overwritten in place, so a crash could leave half of it"
    );

    fs::write(&path, "{").unwrap();
    assert!(disk::load(folder).is_err(), "a damaged file was accepted");
}

/// Proposes a text until it commits, because a slow machine may change leaders at any moment.
fn commit(all: &mut Processes, text: &str) -> String {
    all.wait("a commit", |all| {
        let leader = all.leader();
        if all.output(&leader).contains(text) {
            return Some(leader);
        }
        let id = leader.strip_prefix("raft data ").unwrap();
        all.run(&format!("client data/{id} propose {text}"));
        None
    })
}

#[test]
fn run_2_a_leader_is_elected_killed_and_replaced() {
    let mut all = Processes::new();
    for id in 1..=3 {
        all.start_server(&format!("raft data {id}"));
    }
    let old = commit(&mut all, "hello");
    all.kill(&old);
    let new = commit(&mut all, "again");
    all.wait_for(&new, "hello");
    all.start_server(&old);
    all.wait_for(&old, "again");
}
