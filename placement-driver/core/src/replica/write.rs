//! The leader's proposal queue.
//!
//! Each round packs the queued commands into as few entries as possible, and keeps their callbacks
//! under the entry's index and term. A callback completes exactly once: with the apply result, when
//! another term's entry takes its index, or when leadership is lost. In the last two cases the
//! outcome is unknown.
//!
//! See also "Safety hazards" in the manual.

use super::Replica;
use crate::error::RequestError;
use prost::Message;
use std::collections::BTreeMap;
use yadkv_consensus::Proposal;
use yadkv_proto::id::{Index, Term};
use yadkv_proto::placementpb::Command;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Now;

/// The target size of an entry.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The limit on queued and in-flight commands. Further ones are rejected.
const QUEUED_MAX: usize = 65_536;

/// A request that waits in one of the leader's queues and may have to be failed.
pub(crate) trait Callback {
    fn reject(self, error: RequestError);
}

/// The queued commands, and the callbacks of proposed ones.
pub(crate) struct ProposalQueue<C> {
    queued: Vec<(Command, C)>,
    /// The callbacks of the commands that did not fit since the last round, which rejects them. Their
    /// services must learn of that, or they would wait for the result forever.
    overflow: Vec<C>,
    proposed: BTreeMap<Index, (Term, Vec<C>)>,
    /// The number of callbacks in `proposed`.
    in_flight: usize,
}

impl<C: Callback> ProposalQueue<C> {
    pub(crate) fn new() -> Self {
        Self {
            queued: Vec::new(),
            overflow: Vec::new(),
            proposed: BTreeMap::new(),
            in_flight: 0,
        }
    }

    pub(crate) fn queue(&mut self, operation: Operation, callback: C) {
        if self.queued.len() + self.in_flight >= QUEUED_MAX {
            self.overflow.push(callback);
            return;
        }
        self.queued.push((
            Command {
                operation: Some(operation),
            },
            callback,
        ));
    }

    /// Tracks a proposed entry, with one callback per command.
    pub(crate) fn track(&mut self, proposal: Proposal, callbacks: Vec<C>) {
        self.in_flight += callbacks.len();
        let entry = (proposal.term, callbacks);
        let replaced = self.proposed.insert(proposal.index, entry);
        assert!(
            replaced.is_none(),
            "a leader assigns each index once per term"
        );
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty() || !self.overflow.is_empty()
    }

    /// Proposes all queued commands. `on_dropped` sees each one that did not enter the log.
    pub(crate) fn propose(
        &mut self,
        replica: &mut Replica,
        now: Now,
        mut on_dropped: impl FnMut(&C),
    ) {
        for callback in self.overflow.drain(..) {
            on_dropped(&callback);
            callback.reject(RequestError::Unavailable(
                "too many proposals are in flight",
            ));
        }
        while self.has_queued() {
            let mut bytes = 0;
            let fits = |(command, _): &&(Command, C)| {
                bytes += command.encoded_len();
                bytes <= ENTRY_BYTES_MAX
            };
            // An oversized command gets an entry of its own.
            let count = self.queued.iter().take_while(fits).count().max(1);
            let (commands, callbacks): (Vec<_>, Vec<_>) = self.queued.drain(..count).unzip();
            match replica.propose(commands, now) {
                Ok(proposal) => self.track(proposal, callbacks),
                Err(error) => {
                    tracing::warn!(%error, "proposal rejected");
                    for callback in callbacks {
                        on_dropped(&callback);
                        callback.reject(RequestError::Unavailable(
                            "the Raft log is not accepting entries; retry",
                        ));
                    }
                }
            }
        }
    }

    /// Takes the callbacks of the entry applied at (`index`, `term`), in command order.
    pub(crate) fn take(&mut self, index: Index, term: Term) -> Vec<C> {
        let Some((proposed, callbacks)) = self.proposed.remove(&index) else {
            return Vec::new();
        };
        self.in_flight -= callbacks.len();
        // The same index with another term is another leader's entry, whose results are not those of these
        // commands.
        if proposed == term {
            return callbacks;
        }
        for callback in callbacks {
            callback.reject(RequestError::Unavailable(
                "another leader overwrote the entry; the outcome is unknown",
            ));
        }
        Vec::new()
    }

    /// Fails all commands after leadership is lost.
    pub(crate) fn reject_all(self) {
        let in_flight = self
            .proposed
            .into_values()
            .flat_map(|(_, callbacks)| callbacks);
        // The next leader may still commit these entries, so their callers must not be told that they have failed.
        for callback in in_flight {
            callback.reject(RequestError::Unavailable(
                "leadership was lost; the outcome is unknown",
            ));
        }
        let queued = self.queued.into_iter().map(|(_, callback)| callback);
        for callback in queued.chain(self.overflow) {
            callback.reject(RequestError::Unavailable("leadership was lost"));
        }
    }
}
