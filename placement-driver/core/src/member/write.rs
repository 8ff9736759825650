//! Proposes the queued commands, and routes each result to the service that waits for it.

use super::leader::Leader;
use crate::cluster::{ApplyResult, CommandError};
use crate::error::RequestError;
use crate::replica::group::AppliedEntry;
use crate::service::admin::membership;
use crate::service::completion::Completion;
use crate::service::gc::barriers;
use crate::service::{gc, jobs, keyspaces, settings, stores, v1_owner};

/// Proposes everything queued. If Raft drops a command, its service reverts its in-flight state.
pub(super) fn propose(leader: &mut Leader<'_>) {
    let state = &mut *leader.state;
    let services = &mut state.services;
    let ids = &mut state.ids;
    let on_dropped = |completion: &Completion| match completion {
        Completion::TsoBound => services.tso.on_bound_dropped(),
        Completion::IdBound => ids.on_bound_dropped(),
        Completion::Bootstrap => services.bootstrapper.on_finished(),
        Completion::Tombstone => services.decommissioner.on_finished(),
        Completion::Admission(None) => services.members.on_admission_finished(),
        Completion::Map(change) => services.regions.on_change_dropped(change),
        _ => {}
    };
    state
        .proposals
        .propose(leader.replica, leader.now, on_dropped);
}

pub(super) fn on_applied(leader: &mut Leader<'_>, entries: Vec<AppliedEntry>) {
    for entry in entries {
        let completions = leader.state.proposals.take(entry.index, entry.term);
        for (completion, result) in completions.into_iter().zip(entry.results) {
            complete(leader, completion, result);
        }
    }
}

fn complete(leader: &mut Leader<'_>, completion: Completion, result: ApplyResult) {
    let (services, ctx) = &mut leader.services();
    let splits = &mut services.splits;
    let scheduler = &mut services.scheduler;
    let invalid = |error: CommandError| RequestError::Invalid(error.to_string());
    match completion {
        Completion::FormCluster | Completion::Nothing => {}
        Completion::TsoBound => services.tso.on_bound_applied(ctx),
        Completion::IdBound => {
            ctx.ids.on_bound_applied(ctx.cluster.id_bound());
            services.bootstrapper.try_bootstrap(ctx);
        }
        Completion::Bootstrap => {
            services.bootstrapper.on_finished();
            scheduler.recheck_all(ctx.cluster);
        }
        Completion::Tombstone => services.decommissioner.on_finished(),
        Completion::Admission(None) => services.members.on_admission_finished(),
        // These fail only if a concurrent admin command was applied first.
        Completion::StoreState(reply)
        | Completion::Admission(Some(reply))
        | Completion::Members(reply) => reply(result.map_err(invalid)),
        Completion::PutStore(reply, bootstrap) => {
            stores::on_registered(ctx, reply, bootstrap, result);
            services.bootstrapper.try_bootstrap(ctx);
        }
        Completion::GcSafePoint(ts, reply) => {
            gc::on_safe_point_updated(ctx, &mut services.tso, ts, reply)
        }
        Completion::Settings(reply) => {
            reply(result.map(|()| settings::response()).map_err(invalid))
        }
        Completion::Rule(reply, response) => {
            scheduler.recheck_all(ctx.cluster);
            reply(result.map(|()| *response).map_err(invalid));
        }
        Completion::Tuning(reply) => {
            scheduler.recheck_all(ctx.cluster);
            reply(result.map_err(invalid));
        }
        Completion::Access(reply, response) => reply(result.map(|()| *response).map_err(invalid)),
        Completion::Join(reply, id) => {
            let (_, ctx) = &leader.members();
            membership::respond_to_join(ctx, id, reply);
        }
        Completion::Job(id, reply) => jobs::on_saved(ctx, id, reply, result),
        Completion::Schedule(reply) => jobs::on_schedule_set(ctx, reply, result),
        Completion::ClaimV1(reply) => v1_owner::respond(ctx, reply, result),
        Completion::Barrier(reply) => barriers::respond(ctx, reply, result),
        Completion::Keyspace(reply) => keyspaces::on_applied(ctx, splits, scheduler, reply, result),
        Completion::Map(change) => {
            let regions = &mut services.regions;
            regions.on_change_applied(ctx, scheduler, &change, &result);
            splits.advance(ctx, scheduler);
            if let Some(caller) = change.caller {
                regions.resume(ctx, scheduler, caller, result);
            }
        }
    }
}
