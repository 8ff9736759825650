//! Raises the cluster's persisted command level, on which features depend.
//!
//! The leader can ask only the members that are up, and forgets their answers when it stops. The persisted level is
//! the lasting record that all of them once had a level. It never decreases, and members ignore one that returns with
//! less, so a feature that the cluster has reached stays available with any quorum.

use super::completion::Completion;
use super::context::Context;
use std::time::Duration;
use yadkv_proto::placementpb::RaiseLevel;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::release;
use yadkv_proto::time::Moment;

/// The wait before a proposal that may have been dropped is repeated.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct LevelRaiser {
    proposed_at: Option<Moment>,
}

impl LevelRaiser {
    pub(crate) fn tick(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.moment;
        if self.proposed_at.is_none_or(|at| now.since(at) >= RETRY) && raise(ctx) {
            self.proposed_at = Some(now);
        }
    }
}

/// Proposes the highest level that every member has, unless it is persisted. Returns whether it has proposed.
fn raise(ctx: &mut Context<'_>) -> bool {
    let level = if ctx.replica.all_members_support(release::COMMANDS) {
        release::COMMANDS
    } else {
        // No member has to announce this level, because one without it cannot take part.
        release::OLDEST_COMMANDS
    };
    if ctx.cluster.level() >= level {
        return false;
    }
    ctx.propose(
        Operation::RaiseLevel(RaiseLevel { level }),
        Completion::Nothing,
    );
    true
}
