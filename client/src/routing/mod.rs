//! Routes requests to region leaders and retries them.
//!
//! The [`Router`] finds a key's region in the cache, or asks PD on a miss, and sends the request to
//! the presumed leader. A region error corrects the cache, and a transport failure selects the next
//! peer. The router then backs off and retries until the call's deadline.

mod attempt;
pub(crate) mod cache;
#[cfg(test)]
mod merge_tests;
pub(crate) mod one_cluster;
pub(crate) mod pd;
pub(crate) mod region_error;
pub(crate) mod retry;
pub(crate) mod shard;
mod stale;
mod throttle;
mod writers;

use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::options::Options;
use crate::runtime::{CallError, Runtime};
use bytes::Bytes;
use cache::{RegionCache, Route};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pd::PdClient;
use retry::{Effect, Failure, Retry, RetryBudget, Wait};
use std::collections::BTreeMap;
use std::sync::Arc;
use throttle::Throttle;
use writers::Writers;
use yadkv_proto::access::MAINTENANCE;
use yadkv_proto::api::{GetPrevRegion, GetPrevRegionResponse, StoreRequest, StoreResponse};
use yadkv_proto::extensionpb::Pause;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::{kvrpcpb, pdpb};

/// The number of striped lookup locks. Tasks that miss the same key share one PD request.
const LOOKUP_LOCKS: usize = 16;

/// A key above every legal key, which therefore lies in the last region.
const LAST_KEY: [u8; 16 * 1024] = [0xFF; 16 * 1024];

/// Selects a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The region that contains this routing key.
    At(Bytes),
    /// The region immediately below this routing key. An empty key is infinity.
    Below(Bytes),
}

impl Target {
    fn is_in(&self, range: &KeyRange) -> bool {
        match self {
            Self::At(key) => range.contains(key),
            Self::Below(boundary) if boundary.is_empty() => range.end.is_empty(),
            Self::Below(boundary) => {
                range.start < *boundary && (range.end.is_empty() || *boundary <= range.end)
            }
        }
    }
}

pub(crate) struct Router {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) pd: Arc<PdClient>,
    pub(crate) keyspace: Keyspace,
    pub(crate) options: Options,
    /// The kind of program that sends the requests, if the stores treat it specially.
    pub(crate) source: &'static str,
    pub(crate) when_full: WhenFull,
    /// True if its requests keep something alive, and so go before the client's others.
    pub(crate) is_urgent: bool,
    throttle: Throttle,
    leader_checks: Vec<futures::lock::Mutex<attempt::LeaderChecks>>,
    regions: Mutex<RegionCache>,
    /// Addresses of stores by id.
    stores: Mutex<BTreeMap<u64, Arc<str>>>,
    lookup_locks: Vec<futures::lock::Mutex<()>>,
    /// Let the calls that miss a store's address together share one request to PD.
    address_locks: Vec<futures::lock::Mutex<()>>,
    latencies: Mutex<stale::Latencies>,
    pub(crate) writers: Arc<Writers>,
    /// The last one that a watch has asked for. It is locked during the request.
    pub(crate) safe_point: futures::lock::Mutex<SafePoint>,
}

/// What a write does if its store's disk is full.
#[cfg_attr(not(feature = "internal"), allow(dead_code, unreachable_pub))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// It is repeated until its timeout, because PD moves the leader to another store.
    Wait,
    /// It is refused at once.
    Fail,
    /// It makes room, and so may use the reserve of the disk or of a full keyspace. Without that, it is refused at once.
    UseReserve,
}

/// PD's GC safe point and its pauses, from a request that began after PD had issued `asked_after`.
#[derive(Clone, Default)]
pub(crate) struct SafePoint {
    pub(crate) ts: u64,
    pub(crate) pauses: Vec<Pause>,
    pub(crate) asked_after: u64,
}

/// Converts a response to the expected type.
pub(crate) fn expect<T: TryFrom<StoreResponse, Error = StoreResponse>>(
    budget: &RetryBudget,
    response: StoreResponse,
) -> Result<T> {
    T::try_from(response)
        .map_err(|other| budget.refused(format!("unexpected response type {}", other.name())))
}

impl Router {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        pd: Arc<PdClient>,
        keyspace: Keyspace,
        options: Options,
    ) -> Self {
        Self {
            runtime,
            pd,
            keyspace,
            regions: Mutex::new(RegionCache::new(options.regions_max)),
            throttle: Throttle::new(options.attempt_timeout),
            options,
            is_urgent: false,
            leader_checks: Vec::from_iter((0..LOOKUP_LOCKS).map(|_| Default::default())),
            address_locks: Vec::from_iter((0..LOOKUP_LOCKS).map(|_| Default::default())),
            source: "",
            when_full: WhenFull::Wait,
            stores: Mutex::new(BTreeMap::new()),
            latencies: Mutex::default(),
            writers: Arc::default(),
            safe_point: futures::lock::Mutex::default(),
            lookup_locks: (0..LOOKUP_LOCKS)
                .map(|_| futures::lock::Mutex::new(()))
                .collect(),
        }
    }

    pub(crate) fn budget(&self, call: &'static str, effect: Effect) -> RetryBudget {
        RetryBudget::new(&self.runtime, &self.options, call, effect)
    }

    // ANCHOR: send
    /// Sends a request with retries. Returns the response and the route that served it.
    pub(crate) async fn send(
        &self,
        budget: &mut RetryBudget,
        target: &Target,
        make: impl Fn(Box<kvrpcpb::Context>, &Route) -> StoreRequest,
    ) -> Result<(Arc<Route>, StoreResponse)> {
        loop {
            let route = self.route(budget, target).await?;
            self.identify_write(budget);
            match self
                .attempt_any(budget, &route, |context| make(context, &route), || {})
                .await
            {
                Ok(response) => return Ok((route, response)),
                Err(Failure::Final(error) | Failure::Denied(error)) => return Err(error),
                Err(Failure::Retryable(retry)) => budget.backoff(retry).await?,
            }
        }
    }
    // ANCHOR_END: send

    /// Gives a raw write its id, if it needs one and the cluster understands it. The route's lookup has shown that.
    fn identify_write(&self, budget: &mut RetryBudget) {
        let Some(is_part) = budget
            .wants_ticket()
            .filter(|_| self.options.repeat_lost_writes)
        else {
            return;
        };
        budget.ticket = self.writers.ticket(self.runtime.now(), is_part);
    }

    /// Returns whether the cluster is one of yadkv. TiKV would ignore the fields of yadkv's own calls.
    pub(crate) async fn is_yadkv(&self, budget: &mut RetryBudget, wire_key: &[u8]) -> Result<bool> {
        if !self.writers.has_seen_yadkv() {
            // PD says so with each lookup, and every cached route follows one.
            let target = Target::At(self.keyspace.routing_key(wire_key));
            self.route(budget, &target).await?;
        }
        Ok(self.writers.has_seen_yadkv())
    }

    /// Fails unless [`Self::is_yadkv`].
    pub(crate) async fn require_yadkv(
        &self,
        budget: &mut RetryBudget,
        wire_key: &[u8],
    ) -> Result<()> {
        if self.is_yadkv(budget, wire_key).await? {
            return Ok(());
        }
        Err(Error::NotServed {
            call: budget.call,
            reason: "it needs yadkv, and TiKV would ignore a part of the request".into(),
        })
    }

    /// Returns true for a backup or restore, which also reaches disabled keyspaces.
    pub(crate) fn is_maintenance(&self) -> bool {
        self.source == MAINTENANCE
    }

    pub(crate) fn context(&self, budget: &RetryBudget, route: &Route) -> Box<kvrpcpb::Context> {
        Box::new(kvrpcpb::Context {
            region_id: route.region.id,
            region_epoch: route.region.region_epoch,
            peer: Some(*route.leader()),
            api_version: self.keyspace.api_version().into(),
            request_source: self.source.into(),
            trace_id: budget.span.trace_id(),
            disk_full_opt: match self.when_full {
                WhenFull::Wait | WhenFull::Fail => kvrpcpb::DiskFullOpt::NotAllowedOnFull.into(),
                WhenFull::UseReserve => kvrpcpb::DiskFullOpt::AllowedOnAlmostFull.into(),
            },
            ..Default::default()
        })
    }

    /// Handles a transport failure. The leader or the store's address may have changed.
    pub(crate) fn transport_failure(
        &self,
        budget: &RetryBudget,
        route: &Route,
        address: &str,
        error: CallError,
    ) -> Failure {
        let text = format!("store {} at {address}: {error}", route.leader().store_id);
        let retry = match error {
            CallError::Refused(_) => return Failure::Final(budget.refused(text)),
            CallError::NotServed(reason) => {
                // A PD member may have moved to the store's address.
                self.stores.lock().remove(&route.leader().store_id);
                return Failure::Final(Error::NotServed {
                    call: budget.call,
                    reason,
                });
            }
            CallError::NotSent(_) => {
                self.stores.lock().remove(&route.leader().store_id);
                Retry::not_executed(Wait::Exponential, text)
            }
            CallError::Lost(_) => Retry::unknown(text),
        };
        self.regions.lock().next_peer(route);
        retry.into()
    }

    pub(crate) fn unknown_store(&self, route: &Route) -> Failure {
        self.regions.lock().next_peer(route);
        let text = format!("store {} is not known", route.leader().store_id);
        Retry::not_executed(Wait::Exponential, text).into()
    }

    /// Returns the target's route from the cache, or from PD on a miss.
    pub(crate) async fn route(
        &self,
        budget: &mut RetryBudget,
        target: &Target,
    ) -> Result<Arc<Route>> {
        match self.cached(target) {
            Some(route) => Ok(route),
            None => self.find_route(budget, target).await,
        }
    }

    fn find_route<'a>(
        &'a self,
        budget: &'a mut RetryBudget,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<Arc<Route>>> {
        Box::pin(async move {
            loop {
                let lookup_lock = budget.wait_for(self.lookup_lock(target).lock()).await?;
                if let Some(route) = self.cached(target) {
                    return Ok(route);
                }
                let response = self.look_up(budget, target).await?;
                if let Some(support) = response.write_ids {
                    let random = || self.runtime.random();
                    self.writers
                        .start(support.now_ms, self.runtime.now(), random);
                }
                if let Some(region) = response.region {
                    self.learn(
                        target,
                        self.keyspace.round_boundaries(region),
                        response.leader.as_ref(),
                    );
                }
                drop(lookup_lock);
                if let Some(route) = self.cached(target) {
                    return Ok(route);
                }
                let text = "the placement driver knows no region for the key yet";
                budget
                    .backoff(Retry::not_executed(Wait::Exponential, text))
                    .await?;
            }
        })
    }

    /// Caches the region that PD returned after a miss.
    fn learn(&self, target: &Target, region: Region, leader: Option<&Peer>) {
        let mut regions = self.regions.lock();
        if !regions.insert(region.clone(), leader) {
            regions.insert_gap(&region, leader, |gap| target.is_in(gap));
        }
    }

    fn cached(&self, target: &Target) -> Option<Arc<Route>> {
        let regions = self.regions.lock();
        match target {
            Target::At(key) => regions.locate(key),
            Target::Below(boundary) => regions.locate_below(boundary),
        }
    }

    async fn look_up(
        &self,
        budget: &mut RetryBudget,
        target: &Target,
    ) -> Result<pdpb::GetRegionResponse> {
        let request = |key: &Bytes, header| pdpb::GetRegionRequest {
            header,
            region_key: key.clone(),
            ..Default::default()
        };
        let answer = match target {
            Target::At(key) => {
                self.pd
                    .call(budget, |header| request(key, header).into())
                    .await?
            }
            Target::Below(boundary) if boundary.is_empty() => {
                let key = Bytes::from_static(&LAST_KEY);
                self.pd
                    .call(budget, |header| request(&key, header).into())
                    .await?
            }
            Target::Below(boundary) => return self.look_up_below(budget, boundary).await,
        };
        answer.map_err(|error| budget.refused(error.message))
    }

    /// Looks up the region of the keys immediately below `boundary`.
    ///
    /// A merge between the two requests makes TiKV's PD return a region further down. That is
    /// harmless, because `find_route` repeats the lookup until a route covers the target.
    async fn look_up_below(
        &self,
        budget: &mut RetryBudget,
        boundary: &Bytes,
    ) -> Result<pdpb::GetRegionResponse> {
        let request = |region_key, header| pdpb::GetRegionRequest {
            header,
            region_key,
            ..Default::default()
        };
        let around: pdpb::GetRegionResponse = self
            .pd
            .call(budget, |header| request(boundary.clone(), header).into())
            .await?
            .map_err(|error| budget.refused(error.message))?;
        let reaches_below = around.region.as_ref().is_some_and(|region| {
            self.keyspace.round_boundaries(region.clone()).start_key < *boundary
        });
        if reaches_below {
            return Ok(around);
        }
        // This needs the boundary itself. The lookup key may lie above it, and PD would return the same region again.
        let before: GetPrevRegionResponse = self
            .pd
            .call(budget, |header| {
                GetPrevRegion(request(boundary.clone(), header)).into()
            })
            .await?
            .map_err(|error| budget.refused(error.message))?;
        Ok(before.0)
    }

    fn lookup_lock(&self, target: &Target) -> &futures::lock::Mutex<()> {
        let (Target::At(key) | Target::Below(key)) = target;
        // FNV-1a has no random seed, which keeps the simulation deterministic.
        let hash = key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        &self.lookup_locks[hash as usize % LOOKUP_LOCKS]
    }

    /// Returns a store's address, or `None` if PD does not know the store.
    pub(crate) async fn address(
        &self,
        budget: &mut RetryBudget,
        store_id: u64,
    ) -> Result<Option<Arc<str>>> {
        let known = self.stores.lock().get(&store_id).cloned();
        match known {
            Some(address) => Ok(Some(address)),
            None => self.find_store(budget, store_id).await,
        }
    }

    fn find_store<'a>(
        &'a self,
        budget: &'a mut RetryBudget,
        store_id: u64,
    ) -> BoxFuture<'a, Result<Option<Arc<str>>>> {
        Box::pin(async move {
            let lock = &self.address_locks[store_id as usize % LOOKUP_LOCKS];
            let _lookup = budget.wait_for(lock.lock()).await?;
            if let Some(address) = self.stores.lock().get(&store_id) {
                return Ok(Some(address.clone()));
            }
            let answer: pd::PdResult<pdpb::GetStoreResponse> = self
                .pd
                .call(budget, |header| {
                    pdpb::GetStoreRequest { header, store_id }.into()
                })
                .await?;
            let store = answer.ok().and_then(|response| response.store);
            let Some(store) = store.filter(|store| !store.address.is_empty()) else {
                return Ok(None);
            };
            let address: Arc<str> = pd::address(&store.address).into();
            self.stores.lock().insert(store_id, address.clone());
            Ok(Some(address))
        })
    }
}
