//! Describes an applied command for the store's [receipts](crate::region::receipts).

use super::replica::Replica;
use crate::raw::write;
use crate::region::receipts::{AppliedWrite, Executed};
use crate::request::responder::Outcome;
use yadkv_proto::yadkvpb::Command;

/// Returns the receipt that a command gets if it takes effect, or `None` if it has no id.
pub(super) fn draft(replica: &Replica, command: &Command) -> Option<AppliedWrite> {
    let id = command.write_id?;
    let executed = if id.is_part {
        let span = write::span(command.operation.as_ref()?)?;
        Executed::Parts(vec![span.intersect(&replica.range())])
    } else {
        Executed::Whole
    };
    Some(AppliedWrite {
        principal: command.principal,
        id,
        executed,
    })
}

/// Completes the receipt of a command that has not been rejected.
pub(super) fn complete(
    replica: &mut Replica,
    mut write: AppliedWrite,
    outcome: &Outcome,
) -> AppliedWrite {
    // This is written with the data, so it tells a process without the receipt that one is missing.
    let latest_ms = &mut replica.applied.latest_issued_ms;
    *latest_ms = write.id.issued_ms.max(*latest_ms);
    // A failed compare-and-swap needs a receipt too, or a late copy could succeed after the failure was reported.
    if let Outcome::Swapped {
        succeeded: false,
        previous,
    } = outcome
    {
        write.executed = Executed::not_swapped(previous.as_deref());
    }
    if let Outcome::Incremented(result) = outcome {
        write.executed = Executed::Incremented(*result);
    }
    write
}
