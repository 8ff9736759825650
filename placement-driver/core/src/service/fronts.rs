//! Keeps the latest report of each etcd front, for the console and `yadkv ctl doctor`, and marks their keyspaces.
//!
//! Fronts are clients, and nothing depends on this list. It is not replicated: a new leader has the running fronts again
//! after one round of reports.

use super::completion::Completion;
use super::context::Context;
use super::query::overview::FrontOverview;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::accesspb::{Grant, Role};
use yadkv_proto::pdpb::ErrorType;
use yadkv_proto::placementpb::MarkEtcdKeyspace;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{FrontStatus, ReportFrontRequest, ReportFrontResponse};

/// A front that has died is listed for this long.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// A further front replaces the one that has been silent for the longest, so a tenant can displace only its own.
const FRONTS_PER_KEYSPACE_MAX: usize = 64;
/// The size of a status, whose texts the front chooses.
const STATUS_BYTES_MAX: usize = 4096;

struct Report {
    status: FrontStatus,
    has_stopped: bool,
    at: Moment,
}

#[derive(Default)]
pub(crate) struct FrontRegistry {
    by_keyspace: BTreeMap<u32, Vec<Report>>,
}

impl FrontRegistry {
    pub(crate) fn report(
        &mut self,
        ctx: &mut Context<'_>,
        request: ReportFrontRequest,
    ) -> ReportFrontResponse {
        let is_from_front = request.status.is_some();
        let status = request.status.unwrap_or_default();
        let is_known = ctx
            .cluster
            .keyspaces()
            .any(|one| one.id == request.keyspace_id);
        if !is_known || status.encoded_len() > STATUS_BYTES_MAX {
            let reason = "the keyspace does not exist, or the report is too long";
            return ReportFrontResponse {
                header: ctx.query().error(ErrorType::InvalidValue, reason),
                ..ReportFrontResponse::default()
            };
        }
        if request.wants_mark {
            mark(ctx, request.keyspace_id);
        }
        // An import and `advance` ask only for the mark.
        if !is_from_front {
            return ReportFrontResponse {
                header: ctx.query().header(),
                ..ReportFrontResponse::default()
            };
        }
        let now = ctx.now.moment;
        self.by_keyspace.retain(|_, reports| {
            reports
                .last()
                .is_some_and(|last| now.since(last.at) < FORGET_AFTER)
        });
        // The reports are in the order of their arrival.
        let reports = self.by_keyspace.entry(request.keyspace_id).or_default();
        reports.retain(|report| report.status.url != status.url && !report.has_stopped);
        // The last front stays listed when it stops, because its applications are then down.
        if !request.is_stopping || reports.is_empty() {
            if reports.len() >= FRONTS_PER_KEYSPACE_MAX {
                reports.remove(0);
            }
            reports.push(Report {
                status,
                has_stopped: request.is_stopping,
                at: now,
            });
        }
        let policy = ctx.cluster.policy();
        let admits = |grant: &&Grant| {
            grant.role() == Role::Etcd && grant.keyspace == Some(request.keyspace_id)
        };
        let grants = policy.grants.iter().filter(admits);
        ReportFrontResponse {
            header: ctx.query().header(),
            revoked_certificates: policy.revoked.clone(),
            mode: policy.mode,
            clients: grants.map(|grant| grant.principal.clone()).collect(),
        }
    }

    /// Returns the fronts ordered by keyspace and URL.
    pub(crate) fn overview(&self, ctx: &Context<'_>) -> Vec<FrontOverview> {
        let mut fronts = Vec::new();
        for keyspace in ctx.cluster.keyspaces() {
            for report in self.by_keyspace.get(&keyspace.id).into_iter().flatten() {
                fronts.push(FrontOverview {
                    keyspace: keyspace.name.clone(),
                    status: report.status.clone(),
                    has_stopped: report.has_stopped,
                    silence: ctx.now.moment.since(report.at),
                });
            }
        }
        fronts.retain(|front| front.silence < FORGET_AFTER);
        fronts.sort_by(|left, right| {
            (&left.keyspace, &left.status.url).cmp(&(&right.keyspace, &right.status.url))
        });
        fronts
    }
}

/// Reserves a keyspace for its fronts. The next report repeats a lost proposal.
fn mark(ctx: &mut Context<'_>, id: u32) {
    // Clients that name no keyspace use the first one, and no front accepts it.
    let keyspace = ctx.cluster.keyspace_by_id(id).filter(|_| id != 0);
    if keyspace.is_some_and(|keyspace| !keyspace.is_etcd) {
        let mark = Operation::MarkEtcdKeyspace(MarkEtcdKeyspace { id });
        ctx.propose(mark, Completion::Nothing);
    }
}
