//! Validates the command of a dry run as if it were meant, before the scheduler plans it.

use super::decommission;
use crate::schedule::dry_run::{Command, DryRun};
use crate::service::call::StoreCommand;
use crate::service::context::Context;
use crate::service::rules;
use crate::service::scheduler::Scheduler;

/// Returns a dry run after its next page.
pub(crate) fn advance(ctx: &Context<'_>, scheduler: &Scheduler, mut run: DryRun) -> DryRun {
    run.refusal = validate(ctx, &run.command).err();
    if run.refusal.is_some() {
        run.next = None;
        return run;
    }
    scheduler.dry_run(ctx, run)
}

fn validate(ctx: &Context<'_>, command: &Command) -> Result<(), String> {
    match command {
        Command::EmptyStore(id) => decommission::validate(ctx, *id, StoreCommand::Drain).map(drop),
        Command::SetRule { rule, anyway } => {
            rules::validate(ctx, rule, *anyway)?;
            ctx.cluster
                .admit_rule(rule)
                .map_err(|error| error.to_string())
        }
    }
}
