//! The harness's state machine, which holds only the membership, and its snapshots.

use super::{Cluster, GROUP};
use std::fmt::Write as _;
use std::sync::Arc;
use yadkv_consensus::{ConfChange, LogPosition, LogStore, MemberChange, Members};
use yadkv_engine::{Durability, LogEngine as _, WriteBatch};
use yadkv_proto::id::{Index, PeerId, Term};

#[derive(Clone, Debug, Default)]
pub struct State {
    pub index: Index,
    pub term: Term,
    pub members: Members,
}

#[derive(Clone, Debug)]
pub struct Snapshot {
    pub from: u64,
    pub to: u64,
    pub state: State,
}

/// Parses a conf change: `v4` adds a voter, `l4` a learner, and `r4` removes a peer. Several enter
/// joint consensus, and `leave` leaves it.
pub fn parse_change(text: &[u8]) -> ConfChange {
    let text = std::str::from_utf8(text).unwrap();
    if text == "leave" {
        return ConfChange::Leave;
    }
    let parse = |word: &str| {
        let peer = PeerId(word[1..].parse().unwrap());
        match &word[..1] {
            "v" => MemberChange::Voter(peer),
            "l" => MemberChange::Learner(peer),
            "r" => MemberChange::Remove(peer),
            _ => panic!("{word} is not a conf change"),
        }
    };
    let mut changes: Vec<_> = text.split(' ').map(parse).collect();
    match changes.len() {
        1 => ConfChange::Simple(changes.remove(0)),
        _ => ConfChange::Enter(changes),
    }
}

/// Computes the membership after a change, as the crate's callers do.
pub fn next_members(before: &Members, change: &ConfChange) -> Members {
    let mut next = before.clone();
    let changes = match change {
        ConfChange::Simple(change) => vec![*change],
        ConfChange::Enter(changes) => {
            next.outgoing = next.voters.clone();
            changes.clone()
        }
        ConfChange::Leave => {
            next.outgoing.clear();
            next.learners.append(&mut next.demoted);
            return next;
        }
    };
    for change in changes {
        let (MemberChange::Voter(peer) | MemberChange::Learner(peer) | MemberChange::Remove(peer)) =
            change;
        next.voters.retain(|other| *other != peer);
        next.learners.retain(|other| *other != peer);
        match change {
            MemberChange::Voter(_) => next.voters.push(peer),
            MemberChange::Learner(_) if next.outgoing.contains(&peer) => next.demoted.push(peer),
            MemberChange::Learner(_) => next.learners.push(peer),
            MemberChange::Remove(_) => {}
        }
    }
    next
}

impl Cluster {
    pub(super) fn take_snapshots(&mut self, from: u64, wanted: Vec<PeerId>) {
        for to in wanted {
            let node = self.node(from);
            let index = node.applied_index();
            let term = node.term_at(index).unwrap();
            let members = self.machines[&from].members.clone();
            let _ = writeln!(self.log, "{from} snapshot {}/{} for {to}", index.0, term.0);
            self.snapshots.push_back(Snapshot {
                from,
                to: to.0,
                state: State {
                    index,
                    term,
                    members,
                },
            });
        }
    }

    /// Delivers or drops the oldest snapshot, and reports the result to its sender.
    pub fn deliver_snapshot(&mut self, arrives: bool) {
        let Some(snapshot) = self.snapshots.pop_front() else {
            return;
        };
        let Snapshot { from, to, state } = snapshot;
        if arrives {
            let machine = self.machines.get_mut(&to).unwrap();
            let stale = machine
                .node
                .as_ref()
                .is_some_and(|node| node.commit() >= state.index);
            machine.node = None;
            if !stale {
                let store = LogStore::open(Arc::new(machine.disk.clone()), 1 << 20).unwrap();
                let mut batch = WriteBatch::new();
                store
                    .reset(
                        GROUP,
                        PeerId(to),
                        LogPosition {
                            index: state.index,
                            term: state.term,
                        },
                        &mut batch,
                    )
                    .unwrap();
                machine.disk.write(batch, Durability::Synced).unwrap();
                machine.base = state;
            }
            self.start(to);
            let _ = writeln!(self.log, "{to} installs a snapshot of {from}");
        }
        self.node(from).report_snapshot(PeerId(to), arrives);
        self.work(from);
    }
}
