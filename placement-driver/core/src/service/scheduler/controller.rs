//! The operator controller, which runs operators and delivers their steps to region leaders.
//!
//! A step is *pushed* on the store's heartbeat stream when its operator starts or stalls, and is
//! also sent in the response to every heartbeat of the region.

use crate::schedule::operator::step::{Instruction, Reported};
use crate::schedule::operator::{Operator, Operators};
use crate::service::context::Context;
use crate::service::query::header;
use bytes::Bytes;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::{
    ChangePeerV2, CheckPolicy, Merge, RegionHeartbeatResponse, SplitRegion, TransferLeader,
};

/// The limit on queued pushes. Further instructions are sent in heartbeat responses.
const PUSHES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct OperatorController {
    operators: Operators,
    /// The instructions that the driver has not collected yet, with their destinations.
    pushes: Vec<(StoreId, RegionHeartbeatResponse)>,
}

impl OperatorController {
    /// Starts an operator and pushes its first step. Returns false if it conflicts with another.
    pub(crate) fn start(&mut self, ctx: &mut Context<'_>, operator: Operator) -> bool {
        let region = operator.region;
        let started = self.operators.add(operator, ctx.now.moment);
        if started {
            self.push(ctx, region);
        }
        started
    }

    pub(crate) fn cancel(&mut self, region: RegionId) {
        self.operators.cancel(region);
    }

    /// Times out overdue operators, and pushes stalled steps again.
    pub(crate) fn tick(&mut self, ctx: &mut Context<'_>) {
        self.operators.expire(&ctx.config.schedule, ctx.now.moment);
        for region in self.operators.due_for_resend(ctx.now.moment) {
            self.push(ctx, region);
        }
    }

    /// Advances a region's operator, and returns the next instruction for its leader.
    pub(crate) fn observe(
        &mut self,
        ctx: &mut Context<'_>,
        region: &Region,
        leader: Peer,
    ) -> Option<RegionHeartbeatResponse> {
        self.operators.of(RegionId(region.id))?;
        let reported = Reported {
            region,
            leader,
            unhealthy: &ctx.reports.unhealthy_peers(region),
            corrupt: &ctx.reports.corrupt_peers(region),
            lost_stores: &lost_stores(ctx),
            map: ctx.cluster.regions(),
        };
        let instruction = self.operators.observe(&reported, ctx.ids, ctx.now.moment)?;
        Some(to_response(instruction, region, leader))
    }

    fn push(&mut self, ctx: &mut Context<'_>, id: RegionId) {
        if self.pushes.len() < PUSHES_MAX
            && let Some(region) = ctx.cluster.regions().by_id(id)
            && let Some(leader) = ctx.reports.region(id).map(|report| report.leader)
            && let Some(mut response) = self.observe(ctx, region, leader)
        {
            response.header = header(ctx.cluster_id());
            self.pushes.push((StoreId(leader.store_id), response));
        }
    }

    /// Asks a region's leader to split at `keys`, or by load if there are none.
    pub(crate) fn request_split(&mut self, ctx: &Context<'_>, region: &Region, keys: Vec<Bytes>) {
        let Some(report) = ctx.reports.region(RegionId(region.id)) else {
            return;
        };
        let policy = if keys.is_empty() {
            CheckPolicy::Approximate
        } else {
            CheckPolicy::Usekey
        };
        let instruction = RegionHeartbeatResponse {
            header: header(ctx.cluster_id()),
            region_id: region.id,
            region_epoch: region.region_epoch,
            target_peer: Some(report.leader),
            split_region: Some(SplitRegion {
                policy: policy as i32,
                keys,
            }),
            ..Default::default()
        };
        self.pushes
            .push((StoreId(report.leader.store_id), instruction));
    }

    pub(crate) fn take_pushes(&mut self) -> Vec<(StoreId, RegionHeartbeatResponse)> {
        std::mem::take(&mut self.pushes)
    }

    pub(crate) fn operators(&self) -> &Operators {
        &self.operators
    }

    pub(crate) fn on_region_removed(&mut self, region: RegionId) {
        self.operators.on_region_removed(region);
    }

    /// Returns the regions whose operators started or finished since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<RegionId> {
        self.operators.take_changed()
    }

    /// Returns whether an operator has finished since the last call.
    pub(crate) fn take_any_finished(&mut self) -> bool {
        self.operators.take_any_finished()
    }
}

/// Converts an operator's instruction to a heartbeat response.
fn to_response(instruction: Instruction, region: &Region, leader: Peer) -> RegionHeartbeatResponse {
    let mut response = RegionHeartbeatResponse {
        region_id: region.id,
        region_epoch: region.region_epoch,
        target_peer: Some(leader),
        ..RegionHeartbeatResponse::default()
    };
    match instruction {
        Instruction::Transfer(to) => {
            response.transfer_leader = Some(TransferLeader {
                peer: Some(to),
                peers: vec![to],
            });
        }
        Instruction::Change(changes) => response.change_peer_v2 = Some(ChangePeerV2 { changes }),
        Instruction::Merge(target) => {
            let target = Some(*target);
            response.merge = Some(Merge { target });
        }
    }
    response
}

fn lost_stores(ctx: &Context<'_>) -> Vec<StoreId> {
    let mut lost = Vec::new();
    for (id, store) in ctx.cluster.stores() {
        let status = ctx
            .reports
            .status(store, &ctx.config.schedule, ctx.now.moment);
        if status.is_lost() {
            lost.push(*id);
        }
    }
    lost
}
