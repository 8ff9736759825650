//! `UnsafeDestroyRange`: deletes all transactional data of a range from this store's replicas.
//!
//! The store sends `KvDeleteRange` to each region's leader and waits until the local replica has
//! applied it. Data deleted outside Raft would return through the log or a snapshot. Clients call
//! every store, but leadership can move between their calls, so each store covers all its regions.
//!
//! [`CALLS_MAX`] calls run concurrently, each on [`CONCURRENCY`] regions. A call fails after
//! [`PROGRESS_TIMEOUT`] without progress.

use super::Door;
use crate::clock;
use crate::transport::Resolver;
use futures::StreamExt;
use futures::stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb as kv;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_storage_core::txn::{keys, read};
use yadkv_storage_core::{layout, records};
use yadkv_tls::{Tls, words};

const CALLS_MAX: usize = 4;
const AT_ONCE: usize = 16;
const PATIENCE: Duration = Duration::from_secs(30);
const CALL_MAX: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry delay, about the duration of an election or split.
const PAUSE: Duration = Duration::from_millis(100);

/// Destroys ranges. Cheap to clone.
#[derive(Clone)]
pub struct Destroyer {
    door: Door,
    stores: Arc<dyn Resolver>,
    tls: Tls,
    /// Limits concurrent calls.
    turns: Arc<Semaphore>,
}

/// A region and its local peer.
#[derive(Clone)]
struct Replica {
    region: Region,
    peer: Peer,
}

enum Refused {
    /// A retry may succeed, possibly on other regions.
    Now(String),
    /// The request is invalid.
    Ever(String),
}

impl Destroyer {
    pub fn new(door: Door, stores: Arc<dyn Resolver>, tls: Tls) -> Self {
        Self {
            door,
            stores,
            tls,
            turns: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }

    /// Deletes the range and responds once that is applied locally.
    pub async fn destroy(
        &self,
        request: kv::UnsafeDestroyRangeRequest,
    ) -> kv::UnsafeDestroyRangeResponse {
        let (call, began) = (
            StoreRequest::from(request.clone()).number(),
            clock::moment(),
        );
        // The semaphore is never closed.
        let _turn = self.turns.acquire().await;
        let response = kv::UnsafeDestroyRangeResponse {
            region_error: None,
            error: self.everywhere(request).await.err().unwrap_or_default(),
        };
        let counted = StoreResponse::UnsafeDestroyRange(response.clone());
        let took = clock::moment().since(began);
        self.door.metrics.calls.answered(call, took, &counted);
        response
    }

    async fn everywhere(&self, request: kv::UnsafeDestroyRangeRequest) -> Result<(), String> {
        let whole = read::checked_range(&request.start_key, &request.end_key);
        let whole = whole.map_err(|invalid| invalid.to_string())?;
        let api = match keys::is_v1(request.context.as_deref()) && !keys::is_of_keyspace(&whole) {
            true => kv::ApiVersion::V1,
            // Some clients send API V2 keys without setting the version.
            false => kv::ApiVersion::V2,
        };
        let mut left = keys::reached(api == kv::ApiVersion::V2, &whole);
        let mut moved_on = Instant::now();
        while !left.is_empty() {
            // Regions split and merge meanwhile, so map the remaining ranges again.
            let parts = self.parts(left).await?;
            let asked = parts.into_iter().map(|(replica, part)| {
                let request = &request;
                async move { (self.delete(request, api, replica).await, part) }
            });
            let asked: Vec<_> = stream::iter(asked)
                .buffer_unordered(AT_ONCE)
                .collect()
                .await;
            if asked.iter().any(|(done, _)| done.is_ok()) {
                moved_on = Instant::now();
            }
            left = Vec::new();
            for (done, part) in asked {
                match done {
                    Ok(()) => {}
                    Err(Refused::Now(_)) if moved_on.elapsed() < PATIENCE => left.push(part),
                    Err(Refused::Now(reason) | Refused::Ever(reason)) => return Err(reason),
                }
            }
            if !left.is_empty() {
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Divides the ranges among the local replicas. This reads the stored descriptors, which
    /// include split children that have not started yet.
    async fn parts(&self, ranges: Vec<KeyRange>) -> Result<Vec<(Replica, KeyRange)>, String> {
        let kv = self.door.kv.clone();
        let reading = tokio::task::spawn_blocking(move || records::load_regions(&*kv));
        let records = reading.await.map_err(|error| error.to_string())?;
        let mut parts = Vec::new();
        for record in records.map_err(|error| error.to_string())? {
            let (true, Some(region), Some(peer)) =
                (layout::lives(&record), record.region, record.peer)
            else {
                continue;
            };
            let range = KeyRange::of(&region);
            let inside = ranges.iter().map(|part| part.intersect(&range));
            let inside: Vec<KeyRange> = inside.filter(|part| !part.is_empty()).collect();
            let replica = Replica { region, peer };
            parts.extend(inside.into_iter().map(|part| (replica.clone(), part)));
        }
        Ok(parts)
    }

    /// Deletes one region's part. Fails if its epoch has changed.
    async fn delete(
        &self,
        request: &kv::UnsafeDestroyRangeRequest,
        api: kv::ApiVersion,
        replica: Replica,
    ) -> Result<(), Refused> {
        let id = replica.region.id;
        let view = self.door.front.directory.get(RegionId(id));
        let leader = view
            .and_then(|view| view.leader())
            .ok_or_else(|| Refused::Now(format!("region {id} has no leader")))?;
        let delete = kv::DeleteRangeRequest {
            context: Some(context(&replica.region, leader, api)),
            start_key: request.start_key.clone(),
            end_key: request.end_key.clone(),
            notify_only: false,
        };
        let answer = match StoreId(leader.store_id) == self.door.front.store {
            true => timeout(CALL_MAX, self.door.call(delete.into())).await,
            false => timeout(CALL_MAX, self.ask(StoreId(leader.store_id), delete)).await,
        };
        let slow = |_| Refused::Now(format!("region {id} timed out"));
        let answer: kv::DeleteRangeResponse = answer
            .map_err(slow)?
            .map_err(|status| Refused::Now(words::of_status(&status)))?;
        done(answer.region_error)?;
        if !answer.error.is_empty() {
            return Err(Refused::Ever(answer.error));
        }
        // A replica read waits until the local peer has applied the deletion.
        let mut here = context(&replica.region, replica.peer, api);
        here.replica_read = true;
        let look = kv::ScanLockRequest {
            context: Some(here),
            start_key: request.start_key.clone(),
            end_key: request.end_key.clone(),
            limit: 1,
            ..Default::default()
        };
        let answer = timeout(CALL_MAX, self.door.call(look.into())).await;
        let answer: kv::ScanLockResponse = answer
            .map_err(slow)?
            .map_err(|status| Refused::Now(words::of_status(&status)))?;
        done(answer.region_error)
    }

    async fn ask(
        &self,
        store: StoreId,
        delete: kv::DeleteRangeRequest,
    ) -> Result<kv::DeleteRangeResponse, tonic::Status> {
        let address = self.stores.resolve(store).await;
        let address =
            address.ok_or_else(|| tonic::Status::unavailable("the leader's address is unknown"))?;
        let unreachable = |error: tonic::transport::Error| {
            tonic::Status::unavailable(format!("{address}: {}", words::cause(&error)))
        };
        let endpoint = self.tls.endpoint(&address).map_err(unreachable)?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        let connecting = endpoint.connect_with_connector(self.tls.connector());
        let channel = connecting.await.map_err(unreachable)?;
        let answer = TikvClient::new(channel).kv_delete_range(delete).await?;
        Ok(answer.into_inner())
    }
}

fn context(region: &Region, peer: Peer, api: kv::ApiVersion) -> Box<kv::Context> {
    let mut context = kv::Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(peer),
        ..Default::default()
    };
    context.set_api_version(api);
    Box::new(context)
}

fn done(error: Option<Box<errorpb::Error>>) -> Result<(), Refused> {
    error.map_or(Ok(()), |error| Err(Refused::Now(error.message)))
}
