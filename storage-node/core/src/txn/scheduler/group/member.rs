//! Which commands may be members of a group, and the evaluation of one of them.

use super::Group;
use super::commit_ts::Reach;
use crate::mvcc::errors;
use crate::planted::{self, Planted};
use crate::region::fence;
use crate::request::read_result::ReadError;
use crate::request::responder::Caller;
use crate::request::{describe, region_error};
use crate::txn::commands::{self, WriteResult};
use crate::txn::growth;
use crate::txn::safe_point::{commits_below_safe_point, starts_below_safe_point};
use crate::txn::scheduler::TxnCommand;
use yadkv_engine::{Engine, Snapshot};
use yadkv_proto::api::{StoreRequest, StoreResponse};

/// A command with more keys is evaluated alone.
const MEMBER_KEYS_MAX: usize = 16;

/// What the evaluation of one command has produced.
pub(super) enum Verdict {
    Result(WriteResult),
    /// The command gets this error, and writes nothing.
    Failed(StoreResponse),
    /// The command has met this error, which nobody has logged yet. It writes nothing.
    Error(ReadError),
    /// The command is a blind write whose commit timestamp PD may not have reached.
    NeedsTimestamps,
}

/// Returns whether a command may share a write with others.
pub(super) fn can_be_member(request: &StoreRequest) -> bool {
    let keys = match request {
        StoreRequest::KvPrewrite(request) => request.mutations.len(),
        StoreRequest::KvPessimisticLock(request) => request.mutations.len(),
        StoreRequest::KvCommit(request) => request.keys.len(),
        StoreRequest::KvBatchRollback(request) => request.keys.len(),
        StoreRequest::KvPessimisticRollback(request) => request.keys.len(),
        StoreRequest::KvResolveLock(request) => request.keys.len(),
        StoreRequest::KvCheckSecondaryLocks(request) => request.keys.len(),
        StoreRequest::KvCheckTxnStatus(_)
        | StoreRequest::KvTxnHeartBeat(_)
        | StoreRequest::KvCleanup(_) => 1,
        _ => return false,
    };
    // The Raft worker checks one context for the whole write, and these fields change its verdict.
    let is_plain =
        describe(request).is_some_and(|(_, context)| context.term == 0 && !context.replica_read);
    is_plain && keys <= MEMBER_KEYS_MAX
}

pub(super) fn may_join(command: &TxnCommand) -> bool {
    !command.is_oversized && can_be_member(&command.request)
}

impl Group {
    /// Evaluates a command on top of the group's rows, to which it adds nothing yet.
    pub(super) fn evaluate_one(
        &mut self,
        command: &mut TxnCommand,
        snapshot: &dyn Snapshot,
        engine: &dyn Engine,
    ) -> Verdict {
        let kind = command.responder.kind();
        // A fence that is raised after this check invalidates the token.
        let data =
            describe(&command.request).and_then(|(kind, context)| fence::needed_by(kind, context));
        if data.is_some_and(|data| self.view.applied().fence().covers(data)) {
            return Verdict::Failed(kind.rejected(region_error::fenced(self.view.id())));
        }
        let earliest = match self.bounds.enter(&command.request, &self.view, self.token) {
            Ok(earliest) => earliest,
            Err(error) => return Verdict::Failed(kind.rejected(error)),
        };
        let overlaid = self.overlay.on(snapshot);
        let snapshot = if planted::is(Planted::GroupIgnoresOverlay) {
            snapshot
        } else {
            &overlaid
        };
        let range = self.view.range();
        let caller = command.responder.caller().unwrap_or(&|_| {});
        let mut result = commands::evaluate(&command.request, snapshot, range, earliest, caller);
        if let Ok(found) = &result {
            match self.bounds.reach(&command.request, found, earliest) {
                Reach::Reached => {}
                Reach::Unknown => return Verdict::NeedsTimestamps,
                // As an ordinary prewrite, the command gets its write conflict.
                Reach::Unreached => {
                    if let StoreRequest::KvPrewrite(prewrite) = &mut command.request {
                        prewrite.overwrites_until = 0;
                    }
                    result =
                        commands::evaluate(&command.request, snapshot, range, earliest, caller);
                }
            }
        }
        match result.and_then(|result| within_quota(command, result, engine)) {
            Ok(result) => self.check_safe_point(command, result),
            Err(error) => Verdict::Error(error),
        }
    }

    fn check_safe_point(&self, command: &TxnCommand, result: WriteResult) -> Verdict {
        let kind = command.responder.kind();
        // Load the safe point after reading the engine: GC raises it before it deletes anything.
        let safe_point = self.view.applied().safe_point();
        let lock_floor = safe_point.max(command.arrival.lock_floor);
        if let Some(start_ts) = starts_below_safe_point(&command.request, &result, lock_floor) {
            let reason = errors::below_safe_point(&self.view, start_ts, lock_floor);
            return Verdict::Failed(kind.invalid(reason));
        }
        if let Some(start_ts) = commits_below_safe_point(&command.request, &result, safe_point) {
            let unknown = region_error::txn_status_collected(start_ts, safe_point);
            return Verdict::Failed(kind.rejected(unknown));
        }
        Verdict::Result(result)
    }
}

/// Applies the quota of the command's keyspace.
fn within_quota(
    command: &TxnCommand,
    mut result: WriteResult,
    engine: &dyn Engine,
) -> Result<WriteResult, ReadError> {
    if let Some(quota) = command.responder.caller().and_then(Caller::growth_limit) {
        let kind = command.responder.kind();
        growth::limit(
            quota,
            kind,
            &command.request,
            &mut result,
            engine,
            command.arrival.at,
        )?;
    }
    Ok(result)
}
