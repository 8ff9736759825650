//! The `/regions` endpoints, which query the workers through their inboxes.
//!
//! They return 400 for invalid parameters, 404 for a region without a local replica, and 503 on
//! overload or timeout.

use super::StatusState;
use crate::transport::snapshot::send::SnapshotProgress;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::region::Epoch;
use yadkv_admin_api::replica::{self, RaftState, Replica, SnapshotTransfer};
use yadkv_consensus::Replication;
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_storage_core::raftstore::inspect::{
    Follower, INSPECTED_MAX, Inspected, Inspection, ReplicaStatus,
};
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

/// Maximum concurrent requests.
const CONCURRENCY: usize = 4;
/// The default page size.
const LIMIT: usize = 100;
/// The wait for the workers. It is below the timeout of `yadkv ctl`.
const TIMEOUT: Duration = Duration::from_millis(500);

type HttpError = (StatusCode, String);

#[derive(Clone)]
struct Inspector {
    state: StatusState,
    permits: Arc<Semaphore>,
}

/// Pagination parameters.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Page {
    from: u64,
    limit: usize,
}

impl Default for Page {
    fn default() -> Self {
        Self {
            from: 0,
            limit: LIMIT,
        }
    }
}

pub(super) fn routes(state: StatusState) -> Router {
    let inspector = Inspector {
        state,
        permits: Arc::new(Semaphore::new(CONCURRENCY)),
    };
    Router::new()
        .route("/regions", get(list))
        .route("/regions/{region}", get(one))
        .with_state(inspector)
}

async fn list(
    State(inspector): State<Inspector>,
    page: Result<Query<Page>, QueryRejection>,
) -> Result<Json<Value>, HttpError> {
    let help = format!("ask for /regions?from=REGION&limit=N, N up to {INSPECTED_MAX}\n");
    let page = page.map(|Query(page)| page);
    let page = page.map_err(|error| bad_request(format!("{error}: {help}")))?;
    if !(1..=INSPECTED_MAX).contains(&page.limit) {
        let reason = format!("limit {} is not allowed: {help}", page.limit);
        return Err(bad_request(reason));
    }
    let from = RegionId(page.from);
    let found = inspector.all(from, page.limit).await?;
    // A full page may not be the last.
    let last = found.last().filter(|_| found.len() >= page.limit);
    let next = last.and_then(|last| last.region().0.checked_add(1));
    let sent = &inspector.state.snapshot_progress;
    let regions: Vec<_> = found.iter().map(|one| replica_json(one, sent)).collect();
    Ok(Json(json!(replica::Replicas {
        store_id: inspector.state.store.0,
        count: regions.len(),
        regions,
        next,
    })))
}

async fn one(
    State(inspector): State<Inspector>,
    Path(region): Path<String>,
) -> Result<Json<Value>, HttpError> {
    let id = region.parse().map(RegionId);
    let id =
        id.map_err(|_| bad_request(format!("{region:?} is not a region id: give a number\n")))?;
    let found = inspector.region(id).await?;
    let found = found.filter(|found| found.region() == id).ok_or_else(|| {
        let reason = format!(
            "region {id} has no replica on store {}\n",
            inspector.state.store
        );
        (StatusCode::NOT_FOUND, reason)
    })?;
    let replica = replica_json(&found, &inspector.state.snapshot_progress);
    Ok(Json(json!(replica)))
}

fn bad_request(reason: String) -> HttpError {
    (StatusCode::BAD_REQUEST, reason)
}

fn unavailable(reason: &str) -> HttpError {
    let reason = format!("{reason}: try again\n");
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Builds a worker input and the receiver for its reply.
fn inspect_input(from: RegionId, limit: usize) -> (Input, oneshot::Receiver<Vec<Inspected>>) {
    let (sender, response) = oneshot::channel();
    // The request may have timed out.
    let reply = Box::new(move |found| drop(sender.send(found)));
    let inspection = Inspection { from, limit, reply };
    (Input::Store(StoreInput::Inspect(inspection)), response)
}

impl Inspector {
    async fn region(&self, id: RegionId) -> Result<Option<Inspected>, HttpError> {
        let _permit = self.enter()?;
        let (input, response) = inspect_input(id, 1);
        self.state.router.offer_to(id, input);
        Ok(wait(vec![response]).await?.into_iter().next())
    }

    async fn all(&self, from: RegionId, limit: usize) -> Result<Vec<Inspected>, HttpError> {
        let _permit = self.enter()?;
        let mut responses = Vec::new();
        self.state.router.offer(|| {
            let (input, response) = inspect_input(from, limit);
            responses.push(response);
            input
        });
        let mut found = wait(responses).await?;
        found.sort_by_key(Inspected::region);
        found.truncate(limit);
        Ok(found)
    }

    fn enter(&self) -> Result<SemaphorePermit<'_>, HttpError> {
        let permits = self.permits.try_acquire();
        permits.map_err(|_| unavailable("too many concurrent status requests"))
    }
}

async fn wait(
    responses: Vec<oneshot::Receiver<Vec<Inspected>>>,
) -> Result<Vec<Inspected>, HttpError> {
    let found = tokio::time::timeout(TIMEOUT, try_join_all(responses)).await;
    let found = found.map_err(|_| unavailable("a worker timed out, possibly on a stalled disk"))?;
    let found = found.map_err(|_| unavailable("a worker's inbox is full"))?;
    Ok(found.into_iter().flatten().collect())
}

fn replica_json(found: &Inspected, snapshot_progress: &SnapshotProgress) -> Replica {
    let replica = match found {
        Inspected::InTransition(region) => {
            return Replica {
                region_id: region.0,
                state: "moving".into(),
                raft: None,
            };
        }
        Inspected::Active(replica) => replica,
    };
    let state = match replica.merge_target {
        Some(_) => "merging",
        None => "normal",
    };
    let ReplicaStatus {
        region, waiting, ..
    } = &**replica;
    let epoch = region.region_epoch.unwrap_or_default();
    let follower = |follower: &Follower| follower_json(follower, replica, snapshot_progress);
    let raft = RaftState {
        peer_id: replica.peer.id,
        role: format!("{:?}", replica.role),
        term: replica.term.0,
        leader_peer_id: replica.leader.map(|peer| peer.0),
        epoch: Epoch {
            conf_ver: epoch.conf_ver,
            version: epoch.version,
        },
        commit_index: replica.commit.0,
        applied_index: replica.applied.0,
        first_index: replica.first.0,
        last_index: replica.last.0,
        merging_into: replica.merge_target.map(|region| region.0),
        rests: replica.is_hibernating,
        is_corrupt: replica.is_corrupt,
        queued_writes: waiting.queued,
        queued_bytes: waiting.queued_bytes,
        proposed_entries: waiting.proposed,
        waiting_reads: waiting.reads,
        parked_requests: waiting.parked,
        approximate_bytes: replica.size.map(|size| size.bytes),
        approximate_keys: replica.size.map(|size| size.keys),
        followers: replica.followers.iter().map(follower).collect(),
    };
    Replica {
        region_id: region.id,
        state: state.into(),
        raft: Some(raft),
    }
}

fn follower_json(
    follower: &Follower,
    leader: &ReplicaStatus,
    snapshot_progress: &SnapshotProgress,
) -> replica::Follower {
    let replication = match follower.replication {
        Replication::Probe => "probe",
        Replication::Stream => "stream",
        Replication::Snapshot => "snapshot",
    };
    let region = RegionId(leader.region.id);
    let sent = snapshot_progress.sent(region, PeerId(follower.peer.id));
    let snapshot = follower.snapshot.map(|since| {
        Verbatim::from(SnapshotTransfer {
            seconds: since.as_secs_f64(),
            sent_bytes: sent,
            approximate_bytes: leader.size.map(|size| size.bytes),
        })
    });
    replica::Follower {
        id: follower.peer.id,
        store_id: follower.peer.store_id,
        matched_index: follower.matched.0,
        lag: leader.last.0.saturating_sub(follower.matched.0),
        replication: replication.into(),
        silence_seconds: follower.since_last_message.as_secs_f64(),
        snapshot,
    }
}
