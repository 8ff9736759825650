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

/// Node 1 of a group, which has five nodes unless the test says otherwise. The test plays the others.
struct Probe {
    raft: Raft,
    timeline: Timeline,
}

impl Probe {
    fn follower(term: Term, log: &[Term]) -> Self {
        Self::follower_among(5, term, log)
    }

    fn leader(term: Term, log: &[Term]) -> Self {
        Self::leader_among(5, term, log)
    }

    fn follower_among(size: u64, term: Term, log: &[Term]) -> Self {
        let mut raft = Raft::new(1, size, 1);
        raft.term = term;
        for entry in entries(log) {
            raft.log.push(entry);
        }
        let mut probe = Self {
            raft,
            timeline: Timeline::new(None),
        };
        probe.event(&format!("n1 starts in a group of {size}"), |_| {});
        probe
    }

    fn leader_among(size: u64, term: Term, log: &[Term]) -> Self {
        let mut probe = Self::follower_among(size, term, log);
        let progress = Progress {
            next: log.len() + 1,
            matched: 0,
        };
        probe.event("n1 is made leader", |raft| {
            raft.voted_for = Some(1);
            raft.role = Role::Leader {
                followers: (2..=size).map(|id| (id, progress)).collect(),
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
            *raft = Raft::new(1, raft.peers.len() as u64 + 1, 2);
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

/// The sizes of some groups, each with its majority.
const MAJORITIES: [(u64, u64); 5] = [(2, 2), (3, 2), (4, 3), (5, 3), (7, 4)];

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
fn task_2_1_an_election_starts_with_only_the_nodes_own_vote() {
    let mut raft = Raft::new(2, 3, 1);
    raft.term = 7;
    raft.voted_for = Some(2);
    raft.role = Role::Candidate {
        votes: [2, 3].into(),
    };
    raft.timer = 1;
    raft.tick();
    assert_eq!(show_node(&raft), "candidate term=8 vote=n2 log=[] commit=0");
    assert!(
        matches!(&raft.role, Role::Candidate { votes } if votes.iter().eq(&[2])),
        "n2 should count only its own vote, because that of n3 was for term 7: {:?}",
        raft.role
    );
    assert_eq!(sent_to(1, &raft.outbox), [request_vote(&[])]);
    assert_eq!(sent_to(2, &raft.outbox), [], "n2 asked itself");
    assert_eq!(sent_to(3, &raft.outbox), [request_vote(&[])]);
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
fn task_2_2_a_repeated_request_gets_the_same_answer() {
    let mut node = Probe::follower(2, &[1]);
    for _ in 0..3 {
        assert!(
            node.votes_for(4, 6, &[1]),
            "n4 should get the vote each time, because a `Vote` may be lost"
        );
        assert!(!node.votes_for(3, 6, &[1, 5]), "n1 voted twice in term 6");
    }
}

#[test]
fn task_2_2_a_refusal_leaves_the_timer_alone() {
    let mut node = Probe::follower(2, &[1, 2]);
    node.raft.timer = 3;
    for term in [2, 3, 7] {
        node.votes_for(2, term, &[1]);
        assert_eq!(node.raft.term, term, "n1 should take the message's term");
        assert_eq!(
            node.raft.timer, 3,
            "a candidate that cannot win delayed n1's own election"
        );
    }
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
fn task_2_3_the_majority_depends_on_the_group() {
    for (size, majority) in MAJORITIES {
        let mut node = Probe::follower_among(size, 6, &[]);
        node.time_out();
        for voter in 2..=size {
            for _ in 0..3 {
                node.receive(voter, 7, Body::Vote);
                assert_eq!(
                    node.raft.is_leader(),
                    voter >= majority,
                    "{voter} of {size} nodes have voted, and a majority is {majority}"
                );
            }
        }
        assert_eq!(
            terms(&node.raft),
            [7],
            "a new leader adds one no-op of its own term"
        );
        for peer in 2..=size {
            assert!(
                (1..=2).contains(&node.progress(peer).next),
                "`next` is outside the log"
            );
        }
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
    node.raft.commit = 9;
    node.raft.progress(2).unwrap().next = 6;
    let sent = node.event("tick, with next = 6 for n2", Raft::tick);
    assert!(
        sent_to(2, &sent).contains(&append(&[1; 5], &[1; MAX_BATCH], 9)),
        "n2 should get MAX_BATCH entries from index 6 on, and the leader's commit index"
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
fn task_2_4_each_proposal_gets_the_next_index_and_the_current_term() {
    let mut node = Probe::leader(7, &[1, 2, 2]);
    for index in 4..=6 {
        let sent = node.event("propose", |raft| {
            assert_eq!(raft.propose(None), Some(index));
        });
        assert_eq!(
            node.raft.log.term_at(index),
            Some(7),
            "a new entry has the leader's term"
        );
        assert!(
            !sent_to(2, &sent).is_empty(),
            "a proposal should be sent without waiting for a tick"
        );
    }
    let mut candidate = Probe::follower(7, &[]);
    candidate.time_out();
    assert_eq!(
        candidate.raft.propose(None),
        None,
        "a candidate is no leader"
    );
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
fn task_2_5_a_follower_that_is_far_behind_names_an_entry() {
    for log in [&[][..], &[1], &[1, 1]] {
        let mut node = Probe::follower(3, log);
        let answer = node.receive(2, 3, append(&[1; 6], &[3], 6));
        assert!(
            matches!(answer[..], [Body::Rejected { retry_from: 1..=6 }]),
            "n1 should reject with a `retry_from` from 1 to `prev_index`, but it answered {answer:?}"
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
fn task_2_5_a_conflict_may_have_an_older_or_a_newer_term() {
    for stale in [2, 4] {
        let mut node = Probe::follower(5, &[1, 1, stale, stale, stale]);
        let answer = node.receive(2, 5, append(&[1, 1, 3], &[5], 0));
        assert!(
            matches!(answer[..], [Body::Rejected { retry_from: 1..=3 }]),
            "entry 3 has term {stale} instead of 3, so n1 should reject, but it answered {answer:?}"
        );
        let answer = node.receive(2, 5, append(&[1, 1], &[3, 5], 0));
        assert_eq!(
            terms(&node.raft),
            [1, 1, 3, 5],
            "the leader's entries should replace those of term {stale}"
        );
        assert_eq!(answer, [accepted(4)]);
    }
}

#[test]
fn task_2_5_a_repeated_message_is_confirmed_each_time() {
    let mut node = Probe::follower(4, &[1, 1, 2]);
    for _ in 0..3 {
        assert_eq!(
            node.receive(3, 4, append(&[1, 1, 2], &[2, 4], 9)),
            [accepted(5)],
            "n1 should confirm entry 5 each time, because an `Accepted` may be lost"
        );
        assert_eq!(terms(&node.raft), [1, 1, 2, 2, 4]);
        assert_eq!(node.raft.commit, 5, "n1 has 5 of the 9 committed entries");
    }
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
fn task_2_6_the_majority_depends_on_the_group() {
    for (size, majority) in MAJORITIES {
        let mut node = Probe::leader_among(size, 6, &[2, 6, 6, 6, 6]);
        for holder in 2..=size {
            for _ in 0..3 {
                node.confirm(holder, 4);
                let expected = if holder >= majority { 4 } else { 0 };
                assert_eq!(
                    node.raft.commit, expected,
                    "{holder} of {size} nodes have entry 4, and a majority is {majority}"
                );
            }
        }
    }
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

#[test]
fn task_2_7_late_and_repeated_answers_change_nothing() {
    let mut node = Probe::leader(3, &[3; 9]);
    node.raft.progress(2).unwrap().next = 3;
    node.receive(2, 3, Body::Rejected { retry_from: 8 });
    assert_eq!(node.progress(2).next, 3, "a late rejection changed `next`");

    node.receive(2, 3, accepted(6));
    let confirmed = Progress {
        next: 7,
        matched: 6,
    };
    assert_eq!(node.progress(2), confirmed);
    for index in [6, 2, 6, 5] {
        node.receive(2, 3, accepted(index));
        assert_eq!(
            node.progress(2),
            confirmed,
            "a late `Accepted` changed the notes"
        );
        let sent = node.receive(2, 3, Body::Rejected { retry_from: index });
        assert_eq!(
            node.progress(2),
            confirmed,
            "a late rejection led back over confirmed entries"
        );
        assert_eq!(sent, [], "a rejection that lowers nothing needs no answer");
    }
    assert_eq!(node.raft.commit, 0, "two copies of five are no majority");
}

#[test]
fn task_2_7_a_follower_ignores_answers() {
    let mut node = Probe::follower(3, &[3, 3]);
    for peer in 2..=5 {
        assert_eq!(node.receive(peer, 3, accepted(2)), []);
        assert_eq!(node.receive(peer, 3, Body::Rejected { retry_from: 1 }), []);
    }
    assert_eq!(node.raft.commit, 0, "only a leader counts copies");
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
fn task_2_8_every_restart_keeps_the_term_the_vote_and_the_whole_log() {
    let mut node = Probe::follower(4, &[1, 3, 3]);
    node.raft.commit = 1;
    for (term, vote) in [(4, None), (9, Some(4))] {
        node.raft.term = term;
        node.raft.voted_for = vote;
        for _ in 0..3 {
            node.restart();
            assert_eq!(node.raft.term, term, "n1 forgot its term");
            assert_eq!(node.raft.voted_for, vote, "n1 changed its vote");
            assert_eq!(
                terms(&node.raft),
                [1, 3, 3],
                "n1 lost entries that it may have confirmed"
            );
        }
    }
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

    for term in [7, 8, 9] {
        let later = Probe::follower(term, &[2]).raft.durable();
        disk::save(folder, &later).unwrap();
        assert_eq!(disk::load(folder).unwrap(), later);
    }

    fs::write(&path, "{").unwrap();
    assert!(disk::load(folder).is_err(), "a damaged file was accepted");
}

#[test]
fn task_2_9_a_failed_save_is_reported() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    // No file can take the place of a folder.
    fs::create_dir(folder.join(disk::FILE_NAME)).unwrap();
    let durable = Probe::follower(2, &[2]).raft.durable();
    assert!(
        disk::save(folder, &durable).is_err(),
        "the state is not on disk, but the node would go on as if it were"
    );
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
