//! Proposes the queued commands, and routes each result to the service that waits for it.

use super::leader::Leader;
use crate::cluster::{Outcome, Reject};
use crate::error::Refusal;
use crate::replica::group::AppliedEntry;
use crate::service::admin::membership;
use crate::service::completion::Purpose;
use crate::service::gc::barriers;
use crate::service::{gc, keyspaces, settings, stores, v1_owner};

/// Proposes everything queued. If Raft drops a command, its service reverts its in-flight state.
pub(super) fn propose(leader: &mut Leader<'_>) {
    let state = &mut *leader.state;
    let (services, ids) = (&mut state.services, &mut state.ids);
    let on_dropped = |purpose: &Purpose| match purpose {
        Purpose::TsoBound => services.tso.on_bound_dropped(),
        Purpose::IdBound => ids.dropped(),
        Purpose::Bootstrap => services.bootstrapper.on_finished(),
        Purpose::Burial => services.decommissioner.on_finished(),
        Purpose::Admission(None) => services.members.on_admission_finished(),
        Purpose::Map(change) => services.regions.on_change_dropped(change),
        _ => {}
    };
    state
        .proposals
        .propose(leader.replica, leader.now, on_dropped);
}

pub(super) fn on_applied(leader: &mut Leader<'_>, entries: Vec<AppliedEntry>) {
    for entry in entries {
        let purposes = leader.state.proposals.take(entry.index, entry.term);
        for (purpose, outcome) in purposes.into_iter().zip(entry.results) {
            complete(leader, purpose, outcome);
        }
    }
}

fn complete(leader: &mut Leader<'_>, purpose: Purpose, outcome: Outcome) {
    let (services, ctx) = &mut leader.services();
    let (splits, scheduler) = (&mut services.splits, &mut services.scheduler);
    let invalid = |error: Reject| Refusal::Invalid(error.to_string());
    match purpose {
        Purpose::Form | Purpose::Nothing => {}
        Purpose::TsoBound => services.tso.on_bound_applied(ctx),
        Purpose::IdBound => {
            ctx.ids.raised(ctx.cluster.id_bound());
            services.bootstrapper.try_bootstrap(ctx);
        }
        Purpose::Bootstrap => {
            services.bootstrapper.on_finished();
            scheduler.recheck_all(ctx.cluster);
        }
        Purpose::Burial => services.decommissioner.on_finished(),
        Purpose::Admission(None) => services.members.on_admission_finished(),
        // These fail only if a concurrent admin command was applied first.
        Purpose::StoreState(reply) | Purpose::Admission(Some(reply)) | Purpose::Members(reply) => {
            reply(outcome.map_err(invalid))
        }
        Purpose::PutStore(reply, bootstrap) => {
            stores::on_registered(ctx, reply, bootstrap, outcome);
            services.bootstrapper.try_bootstrap(ctx);
        }
        Purpose::GcSafePoint(ts, reply) => {
            gc::on_safe_point_updated(ctx, &mut services.tso, ts, reply)
        }
        Purpose::Settings(reply) => {
            reply(outcome.map(|()| settings::response(true)).map_err(invalid))
        }
        Purpose::Rule(reply, response) => {
            scheduler.recheck_all(ctx.cluster);
            reply(outcome.map(|()| *response).map_err(invalid));
        }
        Purpose::Join(reply, id) => {
            let (_, ctx) = &leader.members();
            membership::respond_to_join(ctx, id, reply);
        }
        Purpose::V1(reply) => v1_owner::respond(ctx, reply, outcome),
        Purpose::Barrier(reply) => barriers::respond(ctx, reply, outcome),
        Purpose::Keyspace(reply) => keyspaces::on_applied(ctx, splits, scheduler, reply, outcome),
        Purpose::Map(change) => {
            let regions = &mut services.regions;
            regions.on_change_applied(ctx, scheduler, &change, &outcome);
            splits.advance(ctx, scheduler);
            if let Some(caller) = change.caller {
                regions.resume(ctx, scheduler, caller, outcome);
            }
        }
    }
}
