//! One node of a Raft group, without clock, disk or socket.
//!
//! The caller feeds it with `tick`, `step` and `propose`. It then saves `durable()` to disk, and
//! only afterwards sends the `outbox` and acts on committed entries.
//!
//! Raft makes two promises: a term has at most one leader, and a committed entry is never lost or
//! changed. The fields are public so that tests can set a scene and check both.
// FILE OF STEP 2

use crate::log::{Entry, Index, Log, Term};
use crate::message::{Append, Body, Message, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The shortest election timeout. The longest is just under twice as long.
pub const ELECTION_TICKS: u32 = 10;
/// The most entries in one message. The rest follow in later ones.
pub const MAX_BATCH: usize = 32;

#[derive(Debug)]
pub enum Role {
    Follower,
    /// `votes` includes the candidate's own.
    Candidate {
        votes: BTreeSet<NodeId>,
    },
    /// `followers` does not include the leader.
    Leader {
        followers: BTreeMap<NodeId, Progress>,
    },
}

/// A leader's notes on one follower's log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Progress {
    /// A guess: the first entry that the follower lacks.
    pub next: Index,
    /// A fact: the follower has confirmed all entries up to this one.
    pub matched: Index,
}

/// What a node must remember through a crash.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Durable {
    pub term: Term,
    pub voted_for: Option<NodeId>,
    pub log: Log,
}

pub struct Raft {
    pub id: NodeId,
    /// The other nodes of the group.
    pub peers: Vec<NodeId>,
    pub role: Role,
    pub term: Term,
    /// The candidate that got this node's vote in `term`.
    pub voted_for: Option<NodeId>,
    pub log: Log,
    /// The last entry that this node knows to be committed.
    pub commit: Index,
    /// The ticks that are left until this node starts an election.
    pub timer: u32,
    /// The messages that the caller has yet to send.
    pub outbox: Vec<Message>,
    random: fastrand::Rng,
}

impl Raft {
    /// Creates a follower in a group whose nodes are numbered from 1 to `size`.
    pub fn new(id: NodeId, size: u64, seed: u64) -> Self {
        assert!(size > 1, "a group needs at least two nodes");
        let mut raft = Self {
            id,
            peers: (1..=size).filter(|peer| *peer != id).collect(),
            role: Role::Follower,
            term: 0,
            voted_for: None,
            log: Log::default(),
            commit: 0,
            timer: 0,
            outbox: Vec::new(),
            random: fastrand::Rng::with_seed(seed),
        };
        raft.reset_timer();
        raft
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    pub fn role_name(&self) -> &'static str {
        match self.role {
            Role::Follower => "follower",
            Role::Candidate { .. } => "candidate",
            Role::Leader { .. } => "leader",
        }
    }

    /// Returns the smallest number of nodes that is more than half of the group.
    fn majority(&self) -> usize {
        let size = self.peers.len() + 1;
        size / 2 + 1
    }

    /// Draws a new timeout each time, so that two candidates that tied are unlikely to tie again.
    fn reset_timer(&mut self) {
        self.timer = self.random.u32(ELECTION_TICKS..2 * ELECTION_TICKS);
    }

    fn send(&mut self, to: NodeId, body: Body) {
        self.outbox.push(Message {
            from: self.id,
            to,
            term: self.term,
            body,
        });
    }

    /// Returns the notes on a follower, if this node is the leader.
    pub fn progress(&mut self, follower: NodeId) -> Option<&mut Progress> {
        match &mut self.role {
            Role::Leader { followers } => followers.get_mut(&follower),
            _ => None,
        }
    }

    fn send_appends(&mut self) {
        for peer in self.peers.clone() {
            self.send_append(peer);
        }
    }

    /// Lets one unit of time pass.
    pub fn tick(&mut self) {
        if self.is_leader() {
            // These heartbeats prevent elections, and repeat whatever the network has lost.
            self.send_appends();
        } else if self.timer > 1 {
            self.timer -= 1;
        } else {
            self.start_election();
        }
    }

    /// Receives a message. The `on_` functions only see messages of this node's current term.
    pub fn step(&mut self, message: Message) {
        let from = message.from;
        // A sender with an older term will learn the newer one from a leader or a candidate.
        if message.term < self.term || !self.peers.contains(&from) {
            return;
        }
        if message.term > self.term {
            self.enter_term(message.term);
        }
        match message.body {
            Body::RequestVote {
                last_index,
                last_term,
            } => self.on_request_vote(from, last_index, last_term),
            Body::Vote => self.on_vote(from),
            Body::Append(append) => self.on_append(from, append),
            Body::Accepted { matched } => self.on_accepted(from, matched),
            Body::Rejected { retry_from } => self.on_rejected(from, retry_from),
        }
    }

    /// Becomes a candidate in the next term.
    fn start_election(&mut self) {
        // TASK 2.1: start an election
        self.term += 1;
        // The candidate spends its one vote of this term on itself.
        self.voted_for = Some(self.id);
        self.role = Role::Candidate {
            votes: BTreeSet::from([self.id]),
        };
        // If nobody wins, the timer starts another election.
        self.reset_timer();
        let request = Body::RequestVote {
            last_index: self.log.last_index(),
            last_term: self.log.last_term(),
        };
        for peer in self.peers.clone() {
            self.send(peer, request.clone());
        }
        // END TASK
    }

    /// Becomes a follower in a newer term, which another node has started.
    fn enter_term(&mut self, term: Term) {
        // TASK 2.2: follow a newer term
        // Both a vote and a leader's authority are valid for one term only.
        self.term = term;
        self.voted_for = None;
        self.role = Role::Follower;
        // END TASK
    }

    /// Votes for the candidate, if that is safe.
    fn on_request_vote(&mut self, candidate: NodeId, last_index: Index, last_term: Term) {
        // TASK 2.2: decide on a vote
        // Two majorities share a node, so one vote per node means one leader per term.
        if self.voted_for.is_some_and(|chosen| chosen != candidate) {
            return;
        }
        // A candidate that is behind this node may lack a committed entry, and would erase it.
        if (last_term, last_index) < (self.log.last_term(), self.log.last_index()) {
            return;
        }
        self.voted_for = Some(candidate);
        // The candidate needs time to win before this node competes with it.
        self.reset_timer();
        self.send(candidate, Body::Vote);
        // END TASK
    }

    /// Counts a vote, and becomes the leader with a majority.
    fn on_vote(&mut self, voter: NodeId) {
        // TASK 2.3: count votes and take office
        let Role::Candidate { votes } = &mut self.role else {
            return;
        };
        // The set counts a duplicated message once.
        votes.insert(voter);
        if votes.len() < self.majority() {
            return;
        }
        let progress = Progress {
            next: self.log.last_index() + 1,
            matched: 0,
        };
        let followers = self.peers.iter().map(|peer| (*peer, progress)).collect();
        self.role = Role::Leader { followers };
        // Older entries only commit behind one of this term, and no client may come to propose one.
        self.log.push(Entry {
            term: self.term,
            command: None,
        });
        // END TASK
    }

    /// Sends a follower the entries that it seems to lack, which may be none.
    fn send_append(&mut self, follower: NodeId) {
        // TASK 2.4: send entries to a follower
        let Some(progress) = self.progress(follower) else {
            return;
        };
        let prev_index = progress.next - 1;
        let prev_term = self.log.term_at(prev_index);
        let append = Append {
            prev_index,
            prev_term: prev_term.expect("a leader's log never shrinks"),
            entries: self.log.entries_after(prev_index, MAX_BATCH),
            commit: self.commit,
        };
        self.send(follower, Body::Append(append));
        // END TASK
    }

    /// Adds an entry and returns its index, if this node is the leader. The entry may never commit.
    pub fn propose(&mut self, command: Option<String>) -> Option<Index> {
        // TASK 2.4: add an entry to the leader's log
        if !self.is_leader() {
            return None;
        }
        self.log.push(Entry {
            term: self.term,
            command,
        });
        // The next tick would send it too, but a client is waiting.
        self.send_appends();
        Some(self.log.last_index())
        // END TASK
    }

    /// Copies the leader's entries, and answers with `Accepted` or `Rejected`.
    fn on_append(&mut self, leader: NodeId, append: Append) {
        // TASK 2.5: accept or reject the leader's entries
        // This term has a leader, so a candidate gives up. Its vote stays spent.
        self.role = Role::Follower;
        self.reset_timer();

        // Logs that share one entry share all earlier ones, so one comparison is enough.
        if self.log.term_at(append.prev_index) != Some(append.prev_term) {
            let retry_from = append.prev_index.min(self.log.last_index() + 1);
            self.send(leader, Body::Rejected { retry_from });
            return;
        }
        let mut index = append.prev_index;
        for entry in append.entries {
            index += 1;
            // Only a conflict removes entries. A late message must not undo a newer one.
            if self.log.term_at(index) != Some(entry.term) {
                self.log.remove_from(index);
                self.log.push(entry);
            }
        }
        // Entries beyond `index` have not been compared, and may be an old leader's leftovers.
        self.commit = self.commit.max(append.commit.min(index));
        self.send(leader, Body::Accepted { matched: index });
        // END TASK
    }

    /// Raises a leader's commit index as far as is safe.
    pub fn advance_commit(&mut self) {
        // TASK 2.6: decide what is committed
        let Role::Leader { followers } = &self.role else {
            return;
        };
        for index in self.commit + 1..=self.log.last_index() {
            let holders = followers.values().filter(|peer| peer.matched >= index);
            let copies = 1 + holders.count();
            // Voters compare last terms, so a node without an older term's entry can still win,
            // however many copies that entry has.
            let is_own = self.log.term_at(index) == Some(self.term);
            if is_own && copies >= self.majority() {
                self.commit = index;
            }
        }
        // END TASK
    }

    /// Notes that a follower has the leader's entries up to `matched`.
    fn on_accepted(&mut self, follower: NodeId, matched: Index) {
        // TASK 2.7: record a follower's progress
        let last_index = self.log.last_index();
        let Some(progress) = self.progress(follower) else {
            return;
        };
        // A late answer says nothing new, and no follower can match more than the leader has.
        if matched <= progress.matched || matched > last_index {
            return;
        }
        progress.matched = matched;
        progress.next = matched + 1;
        self.advance_commit();
        // END TASK
    }

    /// Goes back in the log, to find the last entry that the follower shares.
    fn on_rejected(&mut self, follower: NodeId, retry_from: Index) {
        // TASK 2.7: go back for a follower
        let Some(progress) = self.progress(follower) else {
            return;
        };
        // A late rejection must not lead back over entries that have been confirmed since.
        let next = retry_from.max(progress.matched + 1);
        if next < progress.next {
            progress.next = next;
            self.send_append(follower);
        }
        // END TASK
    }

    /// Returns what must be on disk before the outbox is sent.
    pub fn durable(&self) -> Durable {
        // TASK 2.8: say what must survive a crash
        // Other nodes rely on each of these. The commit index can be learnt again from a leader.
        Durable {
            term: self.term,
            voted_for: self.voted_for,
            log: self.log.clone(),
        }
        // END TASK
    }

    /// Gives a newly created node what it saved before it crashed.
    pub fn restore(&mut self, durable: Durable) {
        // TASK 2.8: continue after a crash
        self.term = durable.term;
        self.voted_for = durable.voted_for;
        self.log = durable.log;
        // END TASK
    }
}
