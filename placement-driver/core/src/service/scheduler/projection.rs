//! Keeps the projected store load up to date, and builds scheduling views from it.

use super::controller::OperatorController;
use crate::cluster::Cluster;
use crate::cluster::reports::Reports;
use crate::planted::{self, Planted};
use crate::schedule::Known;
use crate::schedule::operator::Operators;
use crate::schedule::projected_load::{Footprint, Ledger};
use crate::schedule::{Stores, Sums, View};
use crate::service::context::Context;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use yadkv_proto::id::{RegionId, StoreId};

pub(super) struct Projection {
    ledger: Ledger,
    /// The totals of the current pass, cached until an operator starts or finishes.
    sums: OnceCell<Arc<Sums>>,
}

impl Projection {
    /// Creates a projection in which every region is dirty.
    pub(super) fn new(cluster: &Cluster) -> Self {
        let mut ledger = Ledger::default();
        ledger.touch_all(cluster.regions().ids());
        Self {
            ledger,
            sums: OnceCell::new(),
        }
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(super) fn touch(&mut self, region: RegionId) {
        self.ledger.touch(region);
    }

    pub(super) fn invalidate_totals(&mut self) {
        self.sums.take();
    }

    pub(super) fn recompute_totals(
        &mut self,
        ctx: &Context<'_>,
        operators: &Operators,
        stores: &Stores,
    ) {
        self.sums = Arc::new(Sums::of(&self.inputs(ctx, operators, stores))).into();
    }

    /// Recomputes up to `limit` dirty regions, and returns them.
    pub(super) fn refresh(
        &mut self,
        ctx: &Context<'_>,
        controller: &mut OperatorController,
        limit: usize,
    ) -> BTreeSet<RegionId> {
        let changed = controller.take_changed();
        if !changed.is_empty() {
            self.invalidate_totals();
        }
        for id in changed {
            if !planted::is(Planted::MovesUncounted) {
                self.ledger.touch(id);
            }
        }
        let region = |id| project(ctx.reports, controller.operators(), id, ctx.cluster);
        self.ledger.refresh(limit, region)
    }

    pub(super) fn inputs<'a>(
        &'a self,
        ctx: &'a Context<'_>,
        operators: &'a Operators,
        stores: &'a Stores,
    ) -> Known<'a> {
        Known {
            map: ctx.cluster.regions(),
            reports: ctx.reports,
            ledger: &self.ledger,
            operators,
            stores,
            config: &ctx.config.schedule,
        }
    }

    /// Returns the view for the current pass, with cached totals.
    pub(super) fn view<'a>(
        &'a self,
        ctx: &'a Context<'_>,
        operators: &'a Operators,
        stores: &'a Stores,
    ) -> View<'a> {
        let inputs = self.inputs(ctx, operators, stores);
        let sums = self.sums.get_or_init(|| Arc::new(Sums::of(&inputs)));
        View::with(inputs, sums.clone())
    }

    /// Describes the first difference from a projection computed from scratch.
    pub(super) fn mismatch(
        &self,
        cluster: &Cluster,
        reports: &Reports,
        operators: &Operators,
    ) -> Option<String> {
        let mut current = self.ledger.clone();
        for id in operators.changed() {
            current.touch(*id);
        }
        let mut fresh = Self::new(cluster).ledger;
        for ledger in [&mut current, &mut fresh] {
            ledger.refresh(usize::MAX, |id| project(reports, operators, id, cluster));
        }
        current.difference(&fresh)
    }
}

fn project(
    reports: &Reports,
    operators: &Operators,
    id: RegionId,
    cluster: &Cluster,
) -> Option<Footprint> {
    let noted = cluster.leader_hint(id).and_then(|hint| hint.peer);
    let noted = noted.map(|peer| StoreId(peer.store_id));
    let (lead, operator) = (reports.lead(id), operators.of(id));
    let region = cluster.regions().by_id(id)?;
    Some(Footprint::of(region, lead, noted, operator))
}
