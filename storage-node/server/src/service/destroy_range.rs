//! `UnsafeDestroyRange`: deletes all transactional data of a range from this store's replicas.
//!
//! The store sends `KvDeleteRange` to each region's leader and waits until the local replica has
//! applied it. Data deleted outside Raft would return through the log or a snapshot. Clients call
//! every store, but leadership can move between their calls, so each store covers all its regions.
//!
//! [`CALLS_MAX`] calls run concurrently, each on [`CONCURRENCY`] regions. A call fails after
//! [`PROGRESS_TIMEOUT`] without progress.

use super::RequestHandler;
use crate::clock;
use crate::transport::AddressResolver;
use futures::StreamExt;
use futures::stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::errorpb;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb as kv;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_storage_core::mvcc::{keys, reader};
use yadkv_storage_core::region::{layout, records};
use yadkv_tls::{Tls, error_text};

const CALLS_MAX: usize = 4;
const CONCURRENCY: usize = 16;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Destroys ranges. Cheap to clone.
#[derive(Clone)]
pub struct Destroyer {
    handler: RequestHandler,
    stores: Arc<dyn AddressResolver>,
    tls: Tls,
    /// Limits concurrent calls.
    permits: Arc<Semaphore>,
}

/// A region and its local peer.
#[derive(Clone)]
struct Replica {
    region: Region,
    peer: Peer,
}

enum DeleteError {
    /// A retry may succeed, possibly on other regions.
    Retry(String),
    /// The request is invalid.
    Fatal(String),
}

impl Destroyer {
    pub fn new(handler: RequestHandler, stores: Arc<dyn AddressResolver>, tls: Tls) -> Self {
        Self {
            handler,
            stores,
            tls,
            permits: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }

    /// Deletes the range and responds once that is applied locally.
    pub async fn destroy(
        &self,
        request: kv::UnsafeDestroyRangeRequest,
    ) -> kv::UnsafeDestroyRangeResponse {
        let call = StoreRequest::from(request.clone()).number();
        let began = clock::moment();
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let response = kv::UnsafeDestroyRangeResponse {
            region_error: None,
            error: self
                .destroy_in_all_regions(request)
                .await
                .err()
                .unwrap_or_default(),
        };
        let counted = StoreResponse::UnsafeDestroyRange(response.clone());
        let took = clock::moment().since(began);
        self.handler.metrics.requests.record(call, took, &counted);
        response
    }

    async fn destroy_in_all_regions(
        &self,
        request: kv::UnsafeDestroyRangeRequest,
    ) -> Result<(), String> {
        let whole = reader::checked_range(&request.start_key, &request.end_key);
        let whole = whole.map_err(|invalid| invalid.to_string())?;
        let api = if keys::is_v1(request.context.as_deref()) && !keys::is_range_in_keyspaces(&whole)
        {
            kv::ApiVersion::V1
        } else {
            // Some clients send API V2 keys without setting the version.
            kv::ApiVersion::V2
        };
        let mut remaining = keys::accessible_ranges(api == kv::ApiVersion::V2, &whole);
        let mut last_progress = Instant::now();
        let mut backoff = Backoff::USUAL;
        while !remaining.is_empty() {
            // Regions split and merge meanwhile, so map the remaining ranges again.
            let parts = self.parts(remaining).await?;
            let results = parts.into_iter().map(|(replica, part)| {
                let request = &request;
                async move { (self.delete(request, api, replica).await, part) }
            });
            let results: Vec<_> = stream::iter(results)
                .buffer_unordered(CONCURRENCY)
                .collect()
                .await;
            if results.iter().any(|(done, _)| done.is_ok()) {
                last_progress = Instant::now();
                backoff.reset();
            }
            remaining = Vec::new();
            for (done, part) in results {
                match done {
                    Ok(()) => {}
                    Err(DeleteError::Retry(_)) if last_progress.elapsed() < PROGRESS_TIMEOUT => {
                        remaining.push(part)
                    }
                    Err(DeleteError::Retry(reason) | DeleteError::Fatal(reason)) => {
                        return Err(reason);
                    }
                }
            }
            if !remaining.is_empty() {
                sleep(backoff.delay(fastrand::u64(..))).await;
            }
        }
        Ok(())
    }

    /// Divides the ranges among the local replicas. This reads the stored descriptors, which
    /// include split children that have not started yet.
    async fn parts(&self, ranges: Vec<KeyRange>) -> Result<Vec<(Replica, KeyRange)>, String> {
        let kv = self.handler.kv.clone();
        let reading = tokio::task::spawn_blocking(move || records::load_regions(&*kv));
        let records = reading.await.map_err(|error| error.to_string())?;
        let mut parts = Vec::new();
        for record in records.map_err(|error| error.to_string())? {
            let (true, Some(region), Some(peer)) =
                (layout::is_active(&record), record.region, record.peer)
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
    ) -> Result<(), DeleteError> {
        let id = replica.region.id;
        let view = self
            .handler
            .dispatcher
            .store_state
            .regions
            .get(RegionId(id));
        let leader = view
            .and_then(|view| view.leader())
            .ok_or_else(|| DeleteError::Retry(format!("region {id} has no leader")))?;
        let delete = kv::DeleteRangeRequest {
            context: Some(context(&replica.region, leader, api)),
            start_key: request.start_key.clone(),
            end_key: request.end_key.clone(),
            notify_only: false,
        };
        let response = if StoreId(leader.store_id) == self.handler.dispatcher.store {
            timeout(CALL_TIMEOUT, self.handler.call(delete.into())).await
        } else {
            timeout(
                CALL_TIMEOUT,
                self.delete_remotely(StoreId(leader.store_id), delete),
            )
            .await
        };
        let slow = |_| DeleteError::Retry(format!("region {id} timed out"));
        let response: kv::DeleteRangeResponse = response
            .map_err(slow)?
            .map_err(|status| DeleteError::Retry(error_text::of_status(&status)))?;
        done(response.region_error)?;
        if !response.error.is_empty() {
            return Err(DeleteError::Fatal(response.error));
        }
        // A replica read waits until the local peer has applied the deletion.
        let mut here = context(&replica.region, replica.peer, api);
        here.replica_read = true;
        let barrier = kv::ScanLockRequest {
            context: Some(here),
            start_key: request.start_key.clone(),
            end_key: request.end_key.clone(),
            limit: 1,
            ..Default::default()
        };
        let response = timeout(CALL_TIMEOUT, self.handler.call(barrier.into())).await;
        let response: kv::ScanLockResponse = response
            .map_err(slow)?
            .map_err(|status| DeleteError::Retry(error_text::of_status(&status)))?;
        done(response.region_error)
    }

    async fn delete_remotely(
        &self,
        store: StoreId,
        delete: kv::DeleteRangeRequest,
    ) -> Result<kv::DeleteRangeResponse, tonic::Status> {
        let address = self.stores.resolve(store).await;
        let address =
            address.ok_or_else(|| tonic::Status::unavailable("the leader's address is unknown"))?;
        let unreachable = |error: tonic::transport::Error| {
            tonic::Status::unavailable(format!("{address}: {}", error_text::cause(&error)))
        };
        let endpoint = self.tls.endpoint(&address).map_err(unreachable)?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        let connecting = endpoint.connect_with_connector(self.tls.connector());
        let channel = connecting.await.map_err(unreachable)?;
        let response = TikvClient::new(channel).kv_delete_range(delete).await?;
        Ok(response.into_inner())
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

fn done(error: Option<Box<errorpb::Error>>) -> Result<(), DeleteError> {
    error.map_or(Ok(()), |error| Err(DeleteError::Retry(error.message)))
}
