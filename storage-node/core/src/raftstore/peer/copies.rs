//! Keeps a second copy of a raw write out of the log.
//!
//! Apply executes whatever the log has, so the leader alone decides. It knows every earlier copy: those of earlier terms
//! have [receipts](crate::region::receipts) once an entry of its own term is applied, and it lists its own until they
//! are applied. The order in which the copies were sent does not matter:
//!
//! | step | `k` | the leader's response |
//! |---|---|---|
//! | The first copy of `put k first` is delayed. The second one arrives. | `first` | It proposes the write. |
//! | Another client swaps `first` for `second`. A new leader is elected. | `second` | |
//! | The first copy arrives. | `second` | It finds the receipt, and proposes nothing. |

use super::peer_core::PeerCore;
use crate::planted::{self, Planted};
use crate::region::receipts::Executed;
use crate::request::region_error;
use crate::request::responder::{Outcome, Responder};
use std::collections::{BTreeSet, VecDeque};
use yadkv_access::Tenant;
use yadkv_proto::errorpb;
use yadkv_proto::extensionpb::WriteId;
use yadkv_proto::id::{Index, Term};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::yadkvpb::Command;
use yadkv_proto::yadkvpb::command::Operation;

/// An id may be this far ahead of the store's clock, or of the time that the store demands. Without a limit, one client
/// could use up all times.
const LEAD_MAX_MS: u64 = 24 * 3600 * 1000;

/// Returns the number under which the log and the receipts know a caller.
pub(super) fn principal(tenant: Option<&Tenant>) -> u64 {
    tenant.map_or(0, |tenant| {
        xxhash_rust::xxh3::xxh3_64(tenant.name.as_bytes())
    })
}

/// The response to a write that is not proposed.
pub(super) enum Answer {
    /// An earlier copy has had this result.
    Repeated(Outcome),
    Rejected(Box<errorpb::Error>),
    Invalid(&'static str),
}

impl Answer {
    pub(super) fn send(self, responder: Responder) {
        match self {
            Self::Repeated(outcome) => responder.done(outcome),
            Self::Rejected(error) => responder.reject(*error),
            Self::Invalid(reason) => responder.invalid(reason.into()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WriteKey {
    writer: u64,
    sequence: u64,
    principal: u64,
}

/// The writes with an id that this leader has proposed and not yet applied. Raft's limits on uncommitted and unapplied
/// entries bound them.
#[derive(Default)]
pub(super) struct InFlight {
    term: Term,
    writes: BTreeSet<WriteKey>,
    by_index: VecDeque<(Index, WriteKey)>,
}

impl InFlight {
    /// Returns whether a command must wait until the entries of earlier terms have their receipts.
    pub(super) fn must_wait(core: &PeerCore, command: &Command) -> bool {
        command.write_id.is_some()
            && core.applied.term != core.node.term()
            && !planted::is(Planted::CopyOvertakesApply)
    }

    /// Forgets the writes that are applied, and those of an earlier term.
    pub(super) fn prune(&mut self, core: &PeerCore) {
        if self.term != core.node.term() {
            *self = Self {
                term: core.node.term(),
                ..Self::default()
            };
        }
        let is_applied = |(index, _): &mut (Index, WriteKey)| *index <= core.applied.index;
        while let Some((_, write)) = self.by_index.pop_front_if(is_applied) {
            self.writes.remove(&write);
        }
    }

    /// Forgets the writes of an entry that Raft has not accepted.
    pub(super) fn withdraw(&mut self, core: &PeerCore) {
        let is_missing = |(index, _): &mut (Index, WriteKey)| *index > core.node.last_index();
        while let Some((_, write)) = self.by_index.pop_back_if(is_missing) {
            self.writes.remove(&write);
        }
    }

    /// Admits a command to the next entry, without the keys that an earlier copy has written.
    pub(super) fn admit(
        &mut self,
        core: &PeerCore,
        command: &mut Command,
        wall_ms: u64,
    ) -> Result<(), Answer> {
        let Some(id) = command.write_id else {
            return Ok(());
        };
        // Apply rejects such a command. Its keys may belong to another leader by now, for which this one cannot answer.
        if command.version != core.view.version() || planted::is(Planted::CopyExecuted) {
            return Ok(());
        }
        let write = WriteKey {
            writer: id.writer,
            sequence: id.sequence,
            principal: command.principal,
        };
        if self.writes.contains(&write) {
            let busy = region_error::busy("another copy of the write is in flight");
            return Err(Answer::Rejected(busy.into()));
        }
        check_receipts(core, &id, command, wall_ms)?;
        self.writes.insert(write);
        self.by_index
            .push_back((core.node.last_index().next(), write));
        Ok(())
    }
}

fn check_receipts(
    core: &PeerCore,
    id: &WriteId,
    command: &mut Command,
    wall_ms: u64,
) -> Result<(), Answer> {
    let range = core.view.range();
    let evidence = core.receipts.find(command.principal, id, range);
    let issue_at_ms = wall_ms.max(evidence.missing_until_ms.saturating_add(1));
    let expired =
        |is_void| Answer::Rejected(region_error::write_id_expired(issue_at_ms, is_void).into());
    match (evidence.executed, &mut command.operation) {
        (Some(Executed::Whole), Some(Operation::CompareAndSwap(cas))) => {
            return Err(Answer::Repeated(Outcome::Swapped {
                succeeded: true,
                previous: cas.previous.take(),
            }));
        }
        (Some(Executed::Whole), _) => return Err(Answer::Repeated(Outcome::Done)),
        (Some(Executed::NotSwapped(previous)), _) => {
            return Err(Answer::Repeated(Outcome::Swapped {
                succeeded: false,
                previous,
            }));
        }
        (Some(Executed::Incremented(result)), _) => {
            return Err(Answer::Repeated(Outcome::Incremented(result)));
        }
        (Some(Executed::Void), _) => return Err(expired(true)),
        (Some(Executed::Parts(parts)), Some(operation)) => remove_parts(operation, parts, range)?,
        (Some(Executed::Parts(_)), None) | (None, _) => {}
    }
    // The keys that are left have no receipt, which proves nothing if theirs may be missing.
    let may_be_forgotten = id.issued_ms <= evidence.missing_until_ms;
    let is_ahead = id.issued_ms > issue_at_ms.saturating_add(LEAD_MAX_MS);
    if evidence.is_superseded || may_be_forgotten || is_ahead {
        return Err(expired(false));
    }
    Ok(())
}

/// Removes the keys that other parts of the write have covered. After a split or a merge, a client divides a write
/// differently than in its first attempt.
fn remove_parts(
    operation: &mut Operation,
    parts: Vec<KeyRange>,
    region: &KeyRange,
) -> Result<(), Answer> {
    let written = RangeSet::from_iter(parts);
    match operation {
        Operation::Write(write) => {
            write
                .mutations
                .retain(|mutation| !written.contains(&mutation.key));
            if write.mutations.is_empty() {
                return Err(Answer::Repeated(Outcome::Done));
            }
        }
        Operation::DeleteRange(delete) => {
            let wanted = KeyRange::new(delete.start.clone(), delete.end.clone()).intersect(region);
            if wanted.is_empty() {
                return Ok(());
            }
            match &written.gaps(&wanted)[..] {
                [] => return Err(Answer::Repeated(Outcome::Done)),
                [rest] => {
                    delete.start = rest.start.clone();
                    delete.end = rest.end.clone();
                }
                _ => {
                    return Err(Answer::Invalid(
                        "the parts of a range deletion must be sent in key order",
                    ));
                }
            }
        }
        _ => {
            return Err(Answer::Invalid(
                "only batches and range deletions have parts",
            ));
        }
    }
    Ok(())
}
