//! Builds the stores and rules that the command of a dry run would leave.

use super::Scheduler;
use crate::cluster::reports::StoreStatus;
use crate::schedule::dry_run::{Command, DryRun};
use crate::schedule::rules::Rules;
use crate::service::context::Context;
use yadkv_proto::key::KeyRange;

impl Scheduler {
    /// Returns a dry run after its next page.
    pub(crate) fn dry_run(&self, ctx: &Context<'_>, mut run: DryRun) -> DryRun {
        let mut stores = self.stores(ctx);
        let mut before = stores.clone();
        let mut replaced = None;
        match &run.command {
            Command::EmptyStore(id) => {
                // The replicas of a store that is already down or leaving count too.
                before
                    .by_id
                    .entry(*id)
                    .and_modify(|store| store.status = StoreStatus::Up);
                if let Some(store) = stores.by_id.get_mut(id) {
                    store.status = StoreStatus::Draining;
                }
            }
            Command::SetRule { rule, .. } => {
                let old = ctx.cluster.rules().get(&rule.name);
                replaced = old.map(|old| KeyRange::new(old.start_key.clone(), old.end_key.clone()));
                let others = ctx
                    .cluster
                    .rules()
                    .values()
                    .filter(|other| other.name != rule.name);
                stores.rules = Rules::new(
                    others.chain([rule]),
                    ctx.cluster.stores(),
                    &ctx.config.schedule,
                );
            }
        }
        run.advance(
            self.projection.inputs(ctx, self.operators(), &stores),
            &before,
            replaced.as_ref(),
        );
        run
    }
}
