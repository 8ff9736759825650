//! Turns a group's rows into one write, whose outcome all its members share.

use crate::region::concurrency_manager::MemoryLockGuard;
use crate::region::latch::LatchGuard;
use crate::request::responder::{Caller, Kind, PreparedResponse, Responder, WriteGuard};
use crate::request::stage::Stage;
use crate::txn::gc::remaining_estimate;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::CommitResponse;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{SweepEnd, Transact, TransactRow};

/// A command that has been evaluated, with the response that it gets if the group is applied.
pub(super) struct Member {
    pub(super) request: StoreRequest,
    pub(super) responder: Responder,
    pub(super) response: StoreResponse,
}

/// The guards of a proposed group. The in-memory locks are declared first, so that they are
/// dropped before the latches admit the next writer.
pub(super) struct Guards {
    pub(super) memory_locks: Vec<MemoryLockGuard>,
    pub(super) latches: Option<LatchGuard>,
}

impl WriteGuard for Guards {
    fn on_applied(&mut self) {
        // The engine has the write now. Unlock before the client can read it back.
        self.memory_locks.clear();
        self.latches.on_applied();
    }
}

/// Builds the Raft log operation. A batch of GC is always the only member of its group.
pub(super) fn transact(first: &Member, rows: Vec<TransactRow>) -> Transact {
    let (StoreRequest::Sweep(sweep), StoreResponse::Sweep(swept)) =
        (&first.request, &first.response)
    else {
        return Transact {
            rows,
            ..Transact::default()
        };
    };
    let end = SweepEnd {
        before: remaining_estimate(sweep, swept),
        kept: sweep.kept,
    };
    Transact {
        rows,
        safe_point: sweep.safe_point,
        end: swept.next.is_empty().then_some(end),
        // Subtracting more would hide the garbage that has been written since the pass began.
        swept: sweep.before - end.before,
    }
}

/// Returns the responder of the whole group. The guards travel with it, so every way in which the proposal can end
/// releases them.
pub(super) fn responder(mut members: Vec<Member>, guards: Guards) -> Responder {
    if members.len() == 1
        && let Some(only) = members.pop()
    {
        return only
            .responder
            .prepare(PreparedResponse::new(only.response, guards));
    }
    let applied = StoreResponse::KvCommit(CommitResponse::default());
    Responder::new(Kind::KvCommit, Box::new(AllMembers(members)))
        .prepare(PreparedResponse::new(applied, guards))
}

struct AllMembers(Vec<Member>);

impl Caller for AllMembers {
    /// A write fails only with a region error, which tells each client whether its command may have been applied.
    fn respond(self: Box<Self>, outcome: StoreResponse) {
        for member in self.0 {
            match outcome.region_error() {
                Some(error) => member.responder.reject(error.clone()),
                None => member.responder.respond(member.response),
            }
        }
    }

    fn enter(&self, stage: Stage, at: Option<Moment>) {
        for caller in self.0.iter().filter_map(|member| member.responder.caller()) {
            caller.enter(stage, at);
        }
    }
}
