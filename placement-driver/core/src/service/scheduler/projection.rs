//! Keeps the projected store load up to date, and builds scheduling views from it.

use super::controller::OperatorController;
use crate::cluster::Cluster;
use crate::cluster::reports::Reports;
use crate::planted::{self, Planted};
use crate::schedule::Inputs;
use crate::schedule::operator::Operators;
use crate::schedule::projected_load::{ProjectedLoad, ProjectedRegion};
use crate::schedule::{Stores, Totals, View};
use crate::service::context::Context;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use yadkv_proto::id::{RegionId, StoreId};

pub(super) struct Projection {
    load: ProjectedLoad,
    /// The totals of the current pass, cached until an operator starts or finishes.
    totals: OnceCell<Arc<Totals>>,
}

impl Projection {
    /// Creates a projection in which every region is dirty.
    pub(super) fn new(cluster: &Cluster) -> Self {
        let mut projected = ProjectedLoad::default();
        projected.mark_all_dirty(cluster.regions().ids());
        Self {
            load: projected,
            totals: OnceCell::new(),
        }
    }

    pub(super) fn load(&self) -> &ProjectedLoad {
        &self.load
    }

    pub(super) fn mark_dirty(&mut self, region: RegionId) {
        self.load.mark_dirty(region);
    }

    pub(super) fn invalidate_totals(&mut self) {
        self.totals.take();
    }

    pub(super) fn recompute_totals(
        &mut self,
        ctx: &Context<'_>,
        operators: &Operators,
        stores: &Stores,
    ) {
        self.totals = Arc::new(Totals::of(&self.inputs(ctx, operators, stores))).into();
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
                self.load.mark_dirty(id);
            }
        }
        let region = |id| project(ctx.reports, controller.operators(), id, ctx.cluster);
        self.load.refresh(limit, region)
    }

    pub(super) fn inputs<'a>(
        &'a self,
        ctx: &'a Context<'_>,
        operators: &'a Operators,
        stores: &'a Stores,
    ) -> Inputs<'a> {
        Inputs {
            map: ctx.cluster.regions(),
            reports: ctx.reports,
            projected: &self.load,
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
        let totals = self.totals.get_or_init(|| Arc::new(Totals::of(&inputs)));
        View::with(inputs, totals.clone())
    }

    /// Describes the first difference from a projection computed from scratch.
    pub(super) fn mismatch(
        &self,
        cluster: &Cluster,
        reports: &Reports,
        operators: &Operators,
    ) -> Option<String> {
        let mut current = self.load.clone();
        for id in operators.changed() {
            current.mark_dirty(*id);
        }
        let mut fresh = Self::new(cluster).load;
        for projected in [&mut current, &mut fresh] {
            projected.refresh(usize::MAX, |id| project(reports, operators, id, cluster));
        }
        current.difference(&fresh)
    }
}

fn project(
    reports: &Reports,
    operators: &Operators,
    id: RegionId,
    cluster: &Cluster,
) -> Option<ProjectedRegion> {
    let noted = cluster.leader_hint(id).and_then(|hint| hint.peer);
    let noted = noted.map(|peer| StoreId(peer.store_id));
    let report = reports.region(id);
    let operator = operators.of(id);
    let region = cluster.regions().by_id(id)?;
    Some(ProjectedRegion::of(region, report, noted, operator))
}
