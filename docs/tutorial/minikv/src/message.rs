//! What Raft nodes say to each other. Any message may be lost, delayed or delivered twice.
// FILE OF STEP 2

use crate::log::{Entry, Index, Term};
use serde::{Deserialize, Serialize};

pub type NodeId = u64;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    pub from: NodeId,
    pub to: NodeId,
    /// The sender's term.
    pub term: Term,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// "Vote for me. My log ends like this."
    RequestVote { last_index: Index, last_term: Term },
    /// "You have my vote." A node refuses by staying silent.
    Vote,
    /// "Add these entries, if you have the one before them."
    Append(Append),
    /// "My log equals yours up to and including this index."
    Accepted { matched: Index },
    /// "I lack the entry before those. Send entries from this index on."
    Rejected { retry_from: Index },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Append {
    /// The index of the entry just before `entries` in the leader's log.
    pub prev_index: Index,
    /// The term of that entry.
    pub prev_term: Term,
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: Index,
}
