//! Raft together with an application. Both a real process and the tests' network can run one.
// FILE OF STEP 2

use crate::api::{Error, Reply, Request};
use crate::log::Index;
use crate::raft::Raft;

/// The number by which the caller matches an answer to its request.
pub type Ticket = u64;

#[derive(Debug)]
pub struct Answer {
    pub ticket: Ticket,
    pub result: Result<Reply, Error>,
}

pub trait Node {
    fn raft(&mut self) -> &mut Raft;

    /// Accepts a request, which `poll` answers later, or refuses it at once.
    fn submit(&mut self, ticket: Ticket, request: Request) -> Result<(), Error>;

    /// Acts on newly committed entries, and returns the answers that are ready.
    fn poll(&mut self) -> Vec<Answer>;
}

/// The application of step 2, which prints each committed line of text.
pub struct Printer {
    raft: Raft,
    printed: Index,
    answers: Vec<Answer>,
}

impl Printer {
    pub fn new(raft: Raft) -> Self {
        Self {
            raft,
            printed: 0,
            answers: Vec::new(),
        }
    }
}

impl Node for Printer {
    fn raft(&mut self) -> &mut Raft {
        &mut self.raft
    }

    fn submit(&mut self, ticket: Ticket, request: Request) -> Result<(), Error> {
        let Request::Admin(text) = request else {
            return Err(Error::unexpected(&request));
        };
        let index = self.raft.propose(Some(text)).ok_or(Error::NotLeader)?;
        let result = Ok(Reply::Admin(format!("proposed as entry {index}")));
        self.answers.push(Answer { ticket, result });
        Ok(())
    }

    fn poll(&mut self) -> Vec<Answer> {
        while self.printed < self.raft.commit {
            self.printed += 1;
            if let Some(entry) = self.raft.log.get(self.printed)
                && let Some(text) = &entry.command
            {
                println!("n{} committed entry {}: {text}", self.raft.id, self.printed);
            }
        }
        std::mem::take(&mut self.answers)
    }
}
