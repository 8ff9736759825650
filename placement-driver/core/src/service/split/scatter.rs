//! `ScatterRegion` and `GetOperator`, with which a client spreads pre-split regions before filling
//! them.
//!
//! Each leader moves to the voter whose store leads the fewest regions of the request, with ties
//! broken by overall balance. The request's regions matter first because they are filled together,
//! and one store could lead them all even in a balanced cluster. Replicas do not move.
//!
//! The client polls `GetOperator` until the transfer has finished. A region gets no operator if no
//! store is better or it has not reported yet; regular balancing handles it later.

use crate::schedule::operator::step::Step;
use crate::schedule::operator::{Operator, Operators, Status};
use crate::schedule::{StoreView, View};
use crate::service::call::Reply;
use crate::service::context::Context;
use crate::service::query::{error, header};
use crate::service::scheduler::Scheduler;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::PeerRole;
use yadkv_proto::pdpb::{
    ErrorType, GetOperatorRequest, GetOperatorResponse, OperatorStatus, ScatterRegionRequest,
    ScatterRegionResponse,
};

/// The limit on regions per request. The rest are reported as failed.
const REGIONS_MAX: usize = 4096;

/// Clients match the operator's description, which is the text before the colon.
const REASON: &str = "scatter-region: a client asked for it";

/// Handles `ScatterRegion`.
#[allow(deprecated, reason = "old clients name one region")]
pub(crate) fn scatter(
    ctx: &mut Context<'_>,
    scheduler: &mut Scheduler,
    request: ScatterRegionRequest,
    reply: Reply,
) {
    let cluster_id = ctx.cluster_id();
    let requested = if request.regions_id.is_empty() {
        vec![request.region_id]
    } else {
        request.regions_id
    };
    let regions = ctx.cluster.regions();
    let (mut known, mut failed): (Vec<u64>, Vec<u64>) = requested
        .iter()
        .partition(|id| regions.by_id(RegionId(**id)).is_some());
    failed.extend(known.drain(known.len().min(REGIONS_MAX)..));
    scatter_regions(ctx, scheduler, &known);
    if failed.len() == requested.len() {
        let message = format!("region {} is not known: look it up again", requested[0]);
        let header = error(cluster_id, ErrorType::RegionNotFound, message);
        return reply(Ok(PdResponse::ScatterRegion(ScatterRegionResponse {
            header,
            ..Default::default()
        })));
    }
    let done = requested.len() - failed.len();
    reply(Ok(PdResponse::ScatterRegion(ScatterRegionResponse {
        header: header(cluster_id),
        finished_percentage: (done * 100 / requested.len()) as u64,
        failed_regions_id: failed,
    })));
}

/// Starts the leader transfers, and returns the number of regions that are not ready.
pub(crate) fn scatter_regions(
    ctx: &mut Context<'_>,
    scheduler: &mut Scheduler,
    requested: &[u64],
) -> usize {
    scheduler.refresh(ctx);
    let (operators, later) = scheduler.with_view(ctx, |view| plan_transfers(view, requested));
    for operator in operators {
        scheduler.controller().start(ctx, operator);
    }
    later
}

/// Handles `GetOperator` with the region's running operator, or else its last finished one.
pub(crate) fn get_operator(
    ctx: &Context<'_>,
    operators: &Operators,
    request: &GetOperatorRequest,
    reply: Reply,
) {
    let cluster_id = ctx.cluster_id();
    let id = RegionId(request.region_id);
    let of_region = |operator: &&Operator| operator.region == id;
    let running = operators.of(id);
    let found = running.or_else(|| operators.finished().filter(of_region).last());
    let response = match found {
        Some(operator) => GetOperatorResponse {
            header: header(cluster_id),
            region_id: id.0,
            desc: description(operator).to_owned().into(),
            status: match operator.status {
                Status::Running => OperatorStatus::Running,
                Status::Success => OperatorStatus::Success,
                Status::Cancel => OperatorStatus::Cancel,
                Status::Timeout => OperatorStatus::Timeout,
            }
            .into(),
            ..Default::default()
        },
        None => GetOperatorResponse {
            header: error(
                cluster_id,
                ErrorType::RegionNotFound,
                format!("region {} has no operator", id.0),
            ),
            ..Default::default()
        },
    };
    reply(Ok(PdResponse::GetOperator(response)));
}

fn description(operator: &Operator) -> &str {
    let reason = &operator.reason;
    reason.split_once(':').map_or(reason, |(kind, _)| kind)
}

/// Returns the transfers that spread the regions' leaders, and the number of regions that are not
/// ready because they have not reported, have an operator, or have a lagging target.
fn plan_transfers(view: &View<'_>, regions: &[u64]) -> (Vec<Operator>, usize) {
    let regions: BTreeSet<_> = regions.iter().copied().map(RegionId).collect();
    let mut all = view.leaders.clone();
    let mut own = BTreeMap::<StoreId, i64>::new();
    let will_lead = |id: &RegionId| view.inputs.projected.region(*id)?.leader;
    for store in regions.iter().filter_map(will_lead) {
        *own.entry(store).or_default() += 1;
    }
    let takes = |store: &StoreId| view.store(*store).is_some_and(StoreView::accepts_leaders);
    let mut operators = Vec::new();
    let mut later = 0;
    for id in regions {
        let Some(region) = view.region(id).filter(|_| !view.in_flight.has_operator(id)) else {
            later += 1;
            continue;
        };
        let from = region.leader;
        let count = |store| own.get(&store).copied().unwrap_or(0);
        let voters = region.region.peers.iter();
        let voters = voters.filter(|peer| peer.role() == PeerRole::Voter);
        let stores = voters.map(|peer| StoreId(peer.store_id)).filter(takes);
        let stores = stores.filter(|to| view.forbids_leader(&region, *to).is_none());
        let gains = stores.filter_map(|to| {
            // A requested move has no cost.
            let gain = all.score(from, to, 1.0, 0.0)?.gain;
            Some(((count(from) - count(to) - 1, gain), to))
        });
        let better: Vec<_> = gains.filter(|(gain, _)| *gain > (0, 0.0)).collect();
        let transferees = better.iter();
        let transferees =
            transferees.filter_map(|(gain, to)| Some((gain, region.transferee(*to)?)));
        let Some((_, to)) =
            transferees.reduce(|best, next| if next.0 > best.0 { next } else { best })
        else {
            later += usize::from(!better.is_empty());
            continue;
        };
        all.add(from, -1.0);
        all.add(StoreId(to.store_id), 1.0);
        *own.entry(from).or_default() -= 1;
        *own.entry(StoreId(to.store_id)).or_default() += 1;
        let steps = vec![Step::TransferLeader { from, to }];
        operators.push(Operator::new(id, &region.region, steps, REASON.into()));
    }
    (operators, later)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::test_cluster::TestCluster;
    use yadkv_proto::metapb::Region;

    fn targets(view: &View<'_>) -> Vec<u64> {
        let target = |operator: &Operator| match operator.step() {
            Some(Step::TransferLeader { to, .. }) => to.store_id,
            other => panic!("{other:?}"),
        };
        plan_transfers(view, &[1, 2, 3, 4, 5, 6, 99])
            .0
            .iter()
            .map(target)
            .collect()
    }

    #[test]
    fn leaders_are_spread_until_it_would_change_nothing() {
        let mut cluster = TestCluster::new(3);
        for _ in 0..6 {
            cluster.add_region(&[1, 2, 3], None);
        }
        assert_eq!(
            targets(&cluster.view()),
            [2, 3, 2, 3],
            "two are left for the first"
        );
        if let Some(store) = cluster.stats.get_mut(&3) {
            store.is_busy = true;
        }
        assert_eq!(targets(&cluster.view()), [2, 2, 2]);
        cluster.down = vec![2];
        assert_eq!(targets(&cluster.view()), [0; 0], "no other store can lead");
    }

    #[test]
    fn regions_scatter_in_a_balanced_cluster() {
        let mut cluster = TestCluster::new(3);
        for stores in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
            for _ in 0..6 {
                cluster.add_region(&stores, None);
            }
        }
        assert_eq!(targets(&cluster.view()), [2, 3, 2, 3]);
        assert_eq!(plan_transfers(&cluster.view(), &[1, 1, 1]), (Vec::new(), 0));
        assert_eq!(
            plan_transfers(&cluster.view(), &[1, 99]).1,
            1,
            "it has not reported"
        );
    }

    #[test]
    fn the_description_is_the_reason_prefix() {
        let operator = |reason: &str| {
            Operator::new(RegionId(1), &Region::default(), Vec::new(), reason.into())
        };
        assert_eq!(description(&operator(REASON)), "scatter-region");
        assert_eq!(
            description(&operator("requested manually")),
            "requested manually"
        );
    }
}
