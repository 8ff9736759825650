//! Validates and queues writes, batches them into entries, and matches proposals with committed
//! entries.
//!
//! A region's commands enter the log in queue order. A proposal is tracked by term and index, and
//! ends in one of three ways:
//!
//! - Its entry commits, and its responders go to apply.
//! - An entry of a later term commits first. The write did not happen, so the client gets
//!   `NotLeader`.
//! - Neither happens within [`OUTCOME_WAIT`] after the leader steps down. The outcome is unknown.
//!
//! The queue holds at most `queued_bytes_max`. Commands wait in it while too many bytes are
//! uncommitted or unapplied.
//!
//! See section 5.3 of the Raft paper, and [`super::copies`] for the writes that a client sends again.

use super::copies::{self, Answer, InFlight};
use super::load::Load;
use super::peer_core::PeerCore;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::apply::queue::{Callers, EntryCallers};
use crate::raftstore::task::WriteTask;
use crate::raw::write;
use crate::request::region_error;
use crate::request::responder::Responder;
use crate::request::stage::Stage;
use prost::Message;
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_consensus::{Proposal, ProposeError};
use yadkv_proto::id::{Index, Term};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Command, LogEntry};

/// Shortest time between two clock entries of a region.
const CLOCK_ENTRY_INTERVAL_MS: u64 = 1000;
/// The time that a former leader waits for the outcome of its proposals. A follower may take a
/// second to commit an entry, and some clients time out after two.
const OUTCOME_WAIT: Duration = Duration::from_millis(1500);

/// A checked command that waits to be proposed.
struct Queued {
    command: Command,
    bytes: usize,
    responder: Responder,
    /// The term in which a transactional command was evaluated. It is invalid in any other.
    term: Option<Term>,
}

/// Checked commands that wait to be proposed.
#[derive(Default)]
pub(super) struct Queue {
    commands: VecDeque<Queued>,
    bytes: usize,
}

/// Commands of one entry.
#[derive(Default)]
struct Packed {
    commands: Vec<Command>,
    responders: Vec<Responder>,
    terms: Vec<Option<Term>>,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the commands for one entry of `term`. Rejects those evaluated in another term and those whose caller
    /// has gone, and answers those that `admit` keeps out.
    fn pack(
        &mut self,
        pack_bytes: usize,
        term: Term,
        must_wait: impl Fn(&Command) -> bool,
        mut admit: impl FnMut(&mut Command) -> Result<(), Answer>,
    ) -> Packed {
        let mut packed = Packed::default();
        let mut bytes = 0;
        while let Some(next) = self.commands.front() {
            let is_full = !packed.commands.is_empty() && bytes + next.bytes > pack_bytes;
            if is_full || must_wait(&next.command) {
                break;
            }
            let Some(mut next) = self.commands.pop_front() else {
                break;
            };
            self.bytes -= next.bytes;
            let kept = planted::is(Planted::EvaluationKeptOverTerms);
            if next.term.is_some_and(|evaluated| evaluated != term) && !kept {
                next.responder.reject(region_error::stale_command());
                continue;
            }
            // An evaluated command goes on, because its work is done and others of its group may depend on it.
            if next.term.is_none() && !next.responder.is_awaited() {
                next.responder.reject(region_error::too_late());
                continue;
            }
            if let Err(answer) = admit(&mut next.command) {
                answer.send(next.responder);
                continue;
            }
            bytes += next.bytes;
            packed.commands.push(next.command);
            packed.responders.push(next.responder);
            packed.terms.push(next.term);
        }
        packed
    }

    fn put_back(&mut self, packed: Packed) {
        let callers = packed.responders.into_iter().zip(packed.terms);
        for (command, (responder, term)) in packed.commands.into_iter().zip(callers).rev() {
            let bytes = command.operation.as_ref().map_or(0, write::bytes);
            self.bytes += bytes;
            self.commands.push_front(Queued {
                command,
                bytes,
                responder,
                term,
            });
        }
    }
}

/// A proposed entry and its responders.
struct Proposed {
    index: Index,
    term: Term,
    at: Moment,
    /// Set when the leader steps down: the end of the wait for the outcome.
    deadline: Option<Moment>,
    /// True once this store's log has the entry durably.
    is_synced: bool,
    responders: Vec<Responder>,
}

/// Pending proposals, ordered by term and index.
#[derive(Default)]
pub(super) struct Proposals {
    entries: VecDeque<Proposed>,
}

impl Proposals {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Records a proposal with one responder per command.
    pub(super) fn push(&mut self, proposal: Proposal, at: Moment, responders: Vec<Responder>) {
        let is_earlier =
            |last: &Proposed| (last.term, last.index) < (proposal.term, proposal.index);
        assert!(
            self.entries.back().is_none_or(is_earlier),
            "proposals are resolved in log order"
        );
        for responder in &responders {
            responder.enter_at(Stage::Fsync, at);
        }
        self.entries.push_back(Proposed {
            index: proposal.index,
            term: proposal.term,
            at,
            deadline: None,
            is_synced: false,
            responders,
        });
    }

    /// Records that the proposals up to `durable` now wait only for the followers.
    pub(super) fn on_synced(&mut self, durable: Index, now: Moment) {
        let newest = self.entries.iter_mut().rev();
        for proposed in newest.take_while(|proposed| !proposed.is_synced) {
            if proposed.index <= durable {
                proposed.is_synced = true;
                for responder in &proposed.responders {
                    responder.enter_at(Stage::Replication, now);
                }
            }
        }
    }

    // ANCHOR: resolve
    /// Returns the responders of the committed entries, and rejects proposals that were
    /// overwritten. Calls `on_commit` with the time of each successful proposal.
    pub(super) fn resolve(
        &mut self,
        committed: &[LogEntry],
        reject: impl Fn() -> yadkv_proto::errorpb::Error,
        mut on_commit: impl FnMut(Moment),
    ) -> Callers {
        let mut matched = Callers::new();
        for entry in committed {
            // Terms never fall along the log, so no proposal of an earlier term can follow this
            // entry.
            let is_decided =
                |first: &mut Proposed| (first.term.0, first.index.0) <= (entry.term, entry.index);
            while let Some(proposed) = self.entries.pop_front_if(is_decided) {
                if proposed.index.0 == entry.index && proposed.term.0 == entry.term {
                    on_commit(proposed.at);
                    matched.push_back(EntryCallers {
                        index: proposed.index,
                        responders: proposed.responders,
                    });
                } else {
                    let responders = proposed.responders.into_iter();
                    responders.for_each(|responder| responder.reject(reject()));
                }
            }
        }
        matched
    }
    // ANCHOR_END: resolve

    /// Starts the limited wait for the outcome of all proposals. The next leader may still commit
    /// them.
    pub(super) fn step_down(&mut self, now: Moment) {
        for proposed in &mut self.entries {
            proposed.deadline.get_or_insert(now.after(OUTCOME_WAIT));
        }
    }

    /// Gives up the proposals whose wait is over.
    pub(super) fn expire(&mut self, now: Moment) {
        let is_expired = |first: &mut Proposed| first.deadline.is_some_and(|end| end <= now);
        while let Some(proposed) = self.entries.pop_front_if(is_expired) {
            proposed.give_up();
        }
    }

    /// Gives up all proposals, because this replica will commit no more entries.
    pub(super) fn abandon(&mut self) {
        self.entries.drain(..).for_each(Proposed::give_up);
    }
}

impl Proposed {
    fn give_up(self) {
        for responder in self.responders {
            // Another leader may still commit the entry. After `NotLeader`, the client would repeat a write that
            // may have happened.
            responder.reject(region_error::outcome_unknown());
        }
    }
}

/// The writes of a peer that are not yet committed.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) queue: Queue,
    pub(super) proposals: Proposals,
    pub(super) in_flight: InFlight,
    /// The time of the last entry that only advances the region clock.
    clock_proposed: Moment,
}

impl Writes {
    /// Queues a write whose context is valid.
    pub(super) fn enqueue(
        &mut self,
        core: &PeerCore,
        load: &mut Load,
        task: WriteTask,
        config: &Config,
    ) {
        let kept = planted::is(Planted::EvaluationKeptOverTerms);
        // Since the evaluation, another leader or a range deletion may have changed the keys without taking
        // their latches.
        if task.token.is_some() && task.token != core.view.eval_token() && !kept {
            return task.responder.reject(region_error::stale_command());
        }
        let outside =
            write::point_keys(&task.operation).find(|key| !core.view.range().contains(key));
        if let Some(key) = outside {
            let error = region_error::key_not_in_region(key, core.view.region());
            return task.responder.reject(error);
        }
        // A command can be a little larger than the smallest queue, and would then never fit.
        if !self.queue.is_empty() && self.queue.bytes + task.bytes > config.queued_bytes_max {
            return task
                .responder
                .reject(region_error::busy("the region's write queue is full"));
        }
        load.record_write(&task, &core.view);
        let write_id = task.context.write_id;
        let command = Command {
            version: core.view.version(),
            operation: Some(task.operation),
            write_id,
            principal: write_id.map_or(0, |_| copies::principal(task.responder.tenant())),
        };
        self.queue.bytes += task.bytes;
        self.queue.commands.push_back(Queued {
            command,
            bytes: task.bytes,
            responder: task.responder,
            term: task.token.map(|evaluated| evaluated.term),
        });
    }

    /// Returns whether the first queued command can be proposed.
    pub(super) fn has_proposal(&self, core: &PeerCore) -> bool {
        let first = self.queue.commands.front();
        first.is_some_and(|first| !InFlight::must_wait(core, &first.command))
    }

    /// Proposes queued commands until Raft pushes back.
    pub(super) fn propose(&mut self, core: &mut PeerCore, now: Now, config: &Config) {
        self.in_flight.prune(core);
        let wall_ms = core.wall_clock.now_ms(now);
        while self.has_proposal(core) {
            let mut packed = self.queue.pack(
                config.pack_bytes,
                core.node.term(),
                |command| InFlight::must_wait(core, command),
                |command| self.in_flight.admit(core, command, wall_ms),
            );
            if packed.commands.is_empty() {
                continue;
            }
            let entry = core.entry(std::mem::take(&mut packed.commands), now);
            let data = entry.encode_to_vec().into();
            let proposed = core.node.propose(data, now.moment);
            if proposed.is_err() {
                self.in_flight.withdraw(core);
            }
            match proposed {
                Ok(proposal) => {
                    core.stats.proposals += 1;
                    core.stats.commands += packed.responders.len() as u64;
                    self.proposals.push(proposal, now.moment, packed.responders);
                }
                Err(
                    ProposeError::Busy
                    | ProposeError::Transferring
                    | ProposeError::ConfChangePending
                    | ProposeError::Joint,
                ) => {
                    // Nothing was appended, so no command runs twice. They return to the front to keep their order,
                    // and get a new stamp with their next entry.
                    packed.commands = entry.commands;
                    return self.queue.put_back(packed);
                }
                Err(ProposeError::TooLarge { bytes, max }) => {
                    let error = region_error::entry_too_large(core.id().0, bytes, max);
                    packed
                        .responders
                        .into_iter()
                        .for_each(|responder| responder.reject(error.clone()));
                }
                Err(ProposeError::NotLeader { .. } | ProposeError::Corrupt) => {
                    let error = core.not_leader();
                    packed
                        .responders
                        .into_iter()
                        .for_each(|responder| responder.reject(error.clone()));
                }
            }
        }
    }

    /// Rejects the queued writes. They are not in the log, so clients can safely retry on the new
    /// leader.
    pub(super) fn reject_queued(&mut self, core: &PeerCore) {
        let error = core.not_leader();
        for responder in self.take_queued() {
            responder.reject(error.clone());
        }
    }

    /// Empties the queue and returns its responders.
    pub(super) fn take_queued(&mut self) -> Vec<Responder> {
        self.queue.bytes = 0;
        let queued = self.queue.commands.drain(..);
        queued.map(|queued| queued.responder).collect()
    }

    /// Proposes an empty entry to advance the region clock while TTLs are pending and there are no
    /// writes.
    pub(super) fn propose_clock(&mut self, core: &mut PeerCore, now: Now) {
        let due = core.applied.latest_expiry_ms > core.applied.clock_ms
            && core.wall_clock.now_ms(now)
                >= core
                    .applied
                    .clock_ms
                    .saturating_add(CLOCK_ENTRY_INTERVAL_MS)
            && now.moment.since(self.clock_proposed).as_millis()
                >= u128::from(CLOCK_ENTRY_INTERVAL_MS);
        if !due || !core.is_leader() {
            return;
        }
        self.clock_proposed = now.moment;
        let entry = core.entry(Vec::new(), now);
        // A later tick retries on failure.
        let _ = core.node.propose(entry.encode_to_vec().into(), now.moment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::responder::Kind;
    use std::sync::{Arc, Mutex};
    use yadkv_proto::api::StoreResponse;

    /// An evaluation from another term may rest on data that has changed. A raw put has no such
    /// dependency.
    #[test]
    fn evaluated_command_is_proposed_only_in_its_term() {
        let rejected = Arc::new(Mutex::new(Vec::new()));
        let mut queue = Queue::default();
        for term in [None, Some(Term(5)), Some(Term(6))] {
            let rejected = rejected.clone();
            let response = move |mut response: StoreResponse| {
                let error = response.take_region_error().expect("refused");
                rejected
                    .lock()
                    .expect("no test panics")
                    .push((term, error.stale_command.is_some()));
            };
            queue.bytes += 10;
            queue.commands.push_back(Queued {
                command: Command::default(),
                bytes: 10,
                responder: Responder::new(Kind::KvCommit, Box::new(response)),
                term,
            });
        }
        let packed = queue.pack(1000, Term(6), |_| false, |_| Ok(()));
        assert_eq!(packed.terms, [None, Some(Term(6))]);
        assert_eq!(
            *rejected.lock().expect("no test panics"),
            [(Some(Term(5)), true)]
        );
        queue.put_back(packed);
        assert_eq!(
            (
                queue.len(),
                queue.pack(1000, Term(7), |_| false, |_| Ok(())).terms
            ),
            (2, vec![None])
        );
    }
}
