//! Manual operators: admin commands that change a region's replicas or leader, or merge it.
//!
//! A manual operator pre-empts a scheduler's, and a region has at most one. An invalid command is
//! rejected with advice and has no effect.

use crate::cluster::bootstrap::fixed_boundaries;
use crate::cluster::keyspace_boundaries;
use crate::error::RequestError;
use crate::schedule::checker::merge;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::{Step, assign_peer_ids, learner, move_peer};
use crate::schedule::{RegionView, View};
use crate::service::call::{AdminCommand, AdminReply, Call};
use crate::service::context::Context;
use crate::service::scheduler::Scheduler;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::time::Moment;

/// Validates a command for region `id` and starts its operator.
pub(crate) fn execute(
    ctx: &mut Context<'_>,
    scheduler: &mut Scheduler,
    id: RegionId,
    command: AdminCommand,
    reply: AdminReply,
    deadline: Moment,
) {
    let steps = match plan(ctx, scheduler, command, id) {
        Ok(steps) => steps,
        Err(reason) => return reply(Err(RequestError::Invalid(reason))),
    };
    let Some(region) = ctx.cluster.regions().by_id(id).cloned() else {
        return reply(Err(RequestError::Invalid(unknown(id))));
    };
    let Some(mut steps) = steps else {
        scheduler.controller().cancel(id);
        return reply(Ok(()));
    };
    let new = steps.iter().filter(|step| step.needs_peer_id()).count() as u64;
    if new > 0 {
        let Some(ids) = ctx.ids.allocate(new) else {
            ctx.reserve_ids(new);
            return ctx.parked.park(Call::Admin(command, reply), deadline);
        };
        assign_peer_ids(&mut steps, ids);
    }
    let mut operator = Operator::new(id, &region, steps, "requested manually".into());
    operator.is_manual = true;
    let size = ctx.reports.region(id).and_then(|report| report.known_bytes);
    operator.bytes = size.unwrap_or(0);
    if !scheduler.controller().start(ctx, operator) {
        let reason = format!(
            "region {} or its merge partner already has an operator: cancel it first",
            id.0
        );
        return reply(Err(RequestError::Invalid(reason)));
    }
    reply(Ok(()));
}

/// Translates a command into steps, in which new peers have id 0. Returns `None` to cancel.
fn plan(
    ctx: &Context<'_>,
    scheduler: &Scheduler,
    command: AdminCommand,
    id: RegionId,
) -> Result<Option<Vec<Step>>, String> {
    if matches!(command, AdminCommand::Cancel(_)) {
        let running = scheduler.operators().of(id);
        let none = || format!("region {} has no operator", id.0);
        return running.map(|_| None).ok_or_else(none);
    }
    if ctx.cluster.regions().by_id(id).is_none() {
        return Err(unknown(id));
    }
    scheduler.with_view(ctx, |view| steps(ctx, view, command, id).map(Some))
}

fn steps(
    ctx: &Context<'_>,
    view: &View<'_>,
    command: AdminCommand,
    id: RegionId,
) -> Result<Vec<Step>, String> {
    let region = &reported(view, id)?;
    if let Some(store) = command.new_replica_store() {
        view.check_target(region, store)?;
    }
    let steps = match command {
        AdminCommand::AddPeer(_, store) => {
            let new = new_peer(store);
            vec![Step::AddLearner(new), Step::Promote(new)]
        }
        AdminCommand::RemovePeer(_, store) => {
            let peer = region.peer_on(store)?;
            let voters = region.region.peers.iter();
            let voters = voters.filter(|peer| peer.role() == PeerRole::Voter).count();
            if voters == 1 && peer.role() == PeerRole::Voter {
                return Err(format!("region {} would lose its last voter", id.0));
            }
            vec![Step::Remove(peer)]
        }
        AdminCommand::MovePeer(_, from, to) => move_peer(&region.region, region.peer_on(from)?, to),
        AdminCommand::Merge(_, target) => plan_merge(ctx, view, region, target)?,
        AdminCommand::TransferLeader(_, store) => {
            let to = region.peer_on(store)?;
            if region.leader == store {
                return Err(format!(
                    "the peer on store {} is already the leader",
                    store.0
                ));
            }
            if to.role() != PeerRole::Voter {
                return Err(format!("the peer on store {} is not a voter", store.0));
            }
            if region.unhealthy.contains(&PeerId(to.id)) {
                return Err(format!(
                    "the peer on store {} is lagging, down or corrupt",
                    store.0
                ));
            }
            if let Some(rule) = view.forbids_leader(region, store) {
                return Err(format!(
                    "rule {} prefers another leader for region {}: change the rule first",
                    rule.name, id.0
                ));
            }
            let from = region.leader;
            vec![Step::TransferLeader { from, to }]
        }
        // The other commands do not concern a region.
        _ => Vec::new(),
    };
    Ok(steps)
}

/// Validates a manual merge and returns its steps.
fn plan_merge(
    ctx: &Context<'_>,
    view: &View<'_>,
    source: &RegionView,
    target: RegionId,
) -> Result<Vec<Step>, String> {
    if ctx.cluster.regions().by_id(target).is_none() {
        return Err(unknown(target));
    }
    let into = reported(view, target)?;
    let id = source.region.id;
    let boundaries = [&source.region, &into.region].map(|region| {
        let region: &Region = region;
        (region.start_key.clone(), region.end_key.clone())
    });
    let [(start, end), (into_start, into_end)] = boundaries;
    let boundary = match () {
        () if !end.is_empty() && end == into_start => end,
        () if !start.is_empty() && start == into_end => start,
        () => return Err(format!("regions {id} and {} are not adjacent", target.0)),
    };
    let mut keyspaces = ctx.cluster.keyspaces();
    let is_theirs = keyspaces.any(|keyspace| keyspace_boundaries(keyspace).contains(&boundary));
    let is_needed = is_theirs && !ctx.cluster.is_between_deleted_keyspaces(&boundary);
    if is_needed || fixed_boundaries().contains(&boundary) {
        return Err(format!(
            "regions {id} and {} cannot be merged across a keyspace boundary",
            target.0
        ));
    }
    if let Some(rule) = view.inputs.stores.rules.at(&boundary) {
        return Err(format!(
            "rule {} begins or ends between regions {id} and {}: remove it first",
            rule.name, target.0
        ));
    }
    merge::steps(view, source, &into)
}

fn reported(view: &View<'_>, id: RegionId) -> Result<RegionView, String> {
    let region = view.region(id);
    region.ok_or_else(|| format!("region {} has not reported yet: try again", id.0))
}

fn unknown(id: RegionId) -> String {
    format!("region {} does not exist: list the regions", id.0)
}

fn new_peer(store: StoreId) -> Peer {
    learner(0, store)
}
