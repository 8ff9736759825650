//! A state machine on Raft. Every replica applies the same entries in the same order, and the one
//! that proposed an entry answers its client.
// FILE OF STEP 3

use crate::api::{Error, Reply, Request, decode, encode};
use crate::log::{Index, Term};
use crate::node::{Answer, Node, Ticket};
use crate::raft::Raft;
use std::collections::BTreeMap;

/// While this many requests wait, further ones are refused as unavailable.
pub const MAX_WAITING: usize = 256;

/// State that depends only on the writes it was given, never on a clock or on chance.
pub trait StateMachine {
    fn read(&self, request: &Request) -> Result<Reply, Error>;
    fn write(&mut self, request: &Request) -> Result<Reply, Error>;
}

/// A client that waits for an entry to commit.
pub struct Waiting {
    pub ticket: Ticket,
    /// The term in which the entry was proposed.
    pub term: Term,
}

pub struct Replica<M> {
    pub raft: Raft,
    pub machine: M,
    /// The last entry that has been applied. A restart begins at 0, and so rebuilds the machine.
    applied: Index,
    /// The waiting clients, by the index of their entry.
    pub waiting: BTreeMap<Index, Waiting>,
    answers: Vec<Answer>,
}

impl<M: StateMachine> Replica<M> {
    pub fn new(raft: Raft, machine: M) -> Self {
        Self {
            raft,
            machine,
            applied: 0,
            waiting: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    fn answer(&mut self, ticket: Ticket, result: Result<Reply, Error>) {
        self.answers.push(Answer { ticket, result });
    }

    /// Decodes the request in an entry, and runs it on the machine.
    fn execute(&mut self, command: &str) -> Result<Reply, Error> {
        let request: Request = decode(command)?;
        if request.is_read() {
            self.machine.read(&request)
        } else {
            self.machine.write(&request)
        }
    }

    /// Puts a request into the log, and notes who waits for it.
    fn propose(&mut self, ticket: Ticket, request: Request) -> Result<(), Error> {
        // TASK 3.1: put a request into the log
        let command = encode(&request);
        let index = self.raft.propose(Some(command)).ok_or(Error::NotLeader)?;
        // An answer now would be too early: the entry is lost if this node crashes.
        let term = self.raft.term;
        self.waiting.insert(index, Waiting { ticket, term });
        Ok(())
        // END TASK
    }

    /// Executes each newly committed entry once, and answers the client that waits for it.
    fn apply_committed(&mut self) {
        // TASK 3.2: apply committed entries
        while self.applied < self.raft.commit {
            self.applied += 1;
            let entry = self.raft.log.get(self.applied).cloned();
            let entry = entry.expect("a committed entry is in the log");
            // Followers execute the entry too, although nobody waits there.
            let result = entry.command.map(|command| self.execute(&command));
            let Some(waiting) = self.waiting.remove(&self.applied) else {
                continue;
            };
            match result {
                Some(result) if entry.term == waiting.term => self.answer(waiting.ticket, result),
                // Another leader has put its own entry at this index, so the request never ran.
                _ => self.answer(waiting.ticket, Err(Error::NotLeader)),
            }
        }
        // END TASK
    }

    /// Starts a get or a scan, whose answer must reflect every write that was acknowledged before.
    fn start_read(&mut self, ticket: Ticket, request: Request) -> Result<(), Error> {
        // TASK 3.3: read without returning stale data
        // This node may have been deposed without knowing it. Committing an entry proves that a
        // majority still followed it after the read arrived, and that it has all earlier writes.
        self.propose(ticket, request)
        // END TASK
    }
}

impl<M: StateMachine> Node for Replica<M> {
    fn raft(&mut self) -> &mut Raft {
        &mut self.raft
    }

    fn submit(&mut self, ticket: Ticket, request: Request) -> Result<(), Error> {
        if self.waiting.len() >= MAX_WAITING {
            return Err(Error::Unavailable("too many requests are waiting".into()));
        }
        if request.is_read() {
            self.start_read(ticket, request)
        } else {
            self.propose(ticket, request)
        }
    }

    fn poll(&mut self) -> Vec<Answer> {
        self.apply_committed();
        if !self.raft.is_leader() {
            // The next leader may commit these entries or replace them, so their outcome is unknown.
            for waiting in std::mem::take(&mut self.waiting).into_values() {
                let error = Error::Unavailable("the leader has changed".into());
                self.answer(waiting.ticket, Err(error));
            }
        }
        std::mem::take(&mut self.answers)
    }
}
