//! Sends a stale read to the replicas of its region, nearest first.
//!
//! The distance of a store is the shortest recent response time, so no labels are needed. Stores at
//! about the same distance share the load.

use super::Router;
use super::attempt::millis;
use super::cache::Route;
use super::retry::{Failure, RetryBudget};
use crate::error::Result;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb::Peer;
use yadkv_proto::time::Moment;

/// After this time, one read measures a store again.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Smaller differences in response time are noise.
const RESOLUTION_MS: u128 = 3;

struct Latency {
    shortest: Duration,
    probe_at: Moment,
    is_probing: bool,
}

/// The response times by store id.
#[derive(Default)]
pub(super) struct Latencies(BTreeMap<u64, Latency>);

impl Latencies {
    /// Removes the peer to try next.
    fn pick(&mut self, peers: &mut Vec<Peer>, now: Moment) -> Option<Peer> {
        let distance = |peer: &Peer| {
            self.0
                .get(&peer.store_id)
                .filter(|known| now < known.probe_at)
                .map(|known| known.shortest.as_millis() / RESOLUTION_MS)
        };
        let peer =
            peers.remove((0..peers.len()).min_by_key(|position| distance(&peers[*position]))?);
        let known = self.0.entry(peer.store_id).or_insert(Latency {
            shortest: Duration::ZERO,
            probe_at: now,
            is_probing: false,
        });
        if known.probe_at <= now {
            known.probe_at = now.after(PROBE_INTERVAL);
            known.is_probing = true;
        }
        Some(peer)
    }

    /// Records a response time, or `None` for a failure.
    fn record(&mut self, store: u64, took: Option<Duration>) {
        if let Some(known) = self.0.get_mut(&store) {
            known.shortest = match took {
                Some(took) if std::mem::take(&mut known.is_probing) => took,
                Some(took) => took.min(known.shortest),
                None => Duration::MAX,
            };
        }
    }
}

impl Router {
    /// Sends a request to the leader, unless it is a stale read that another replica serves.
    pub(super) async fn attempt_any(
        &self,
        budget: &mut RetryBudget,
        route: &Route,
        make: impl Fn(Box<Context>) -> StoreRequest,
        on_held_back: impl Fn(),
    ) -> std::result::Result<StoreResponse, Failure> {
        // Boxed, so that the futures of all other calls stay small.
        if budget.take_stale()
            && let Some(response) = Box::pin(self.read_replicas(budget, route, &make))
                .await
                .map_err(Failure::Final)?
        {
            return Ok(response);
        }
        match self.attempt(budget, route, make, on_held_back).await {
            Err(Failure::Final(error)) => Err(Failure::Final(budget.after_earlier_copies(error))),
            result => result,
        }
    }

    /// Tries each replica once. If none serves the read, the leader's response corrects the route.
    async fn read_replicas(
        &self,
        budget: &mut RetryBudget,
        route: &Route,
        make: impl Fn(Box<Context>) -> StoreRequest,
    ) -> Result<Option<StoreResponse>> {
        let mut peers = route.region.peers.clone();
        peers.rotate_left(self.runtime.random() as usize % route.region.peers.len());
        loop {
            let Some(peer) = self.latencies.lock().pick(&mut peers, self.runtime.now()) else {
                return Ok(None);
            };
            let Some(address) = self.address(budget, peer.store_id).await? else {
                continue;
            };
            let mut context = self.context(budget, route);
            context.peer = Some(peer);
            context.stale_read = true;
            let timeout = budget.attempt()?;
            context.timeout_ms = millis(timeout);
            let _span = budget.span.attempt(route.region.id, peer.store_id);
            let sent = self.runtime.now();
            let response = self
                .runtime
                .store(&address, make(context), timeout)
                .await
                .ok();
            self.latencies.lock().record(
                peer.store_id,
                response.as_ref().map(|_| self.runtime.now().since(sent)),
            );
            if let Some(response) = response.filter(|response| response.region_error().is_none()) {
                return Ok(Some(response));
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn distant_and_dead_stores_get_only_probes() {
        let took = [
            None,
            Some(Duration::from_millis(40)),
            Some(Duration::from_millis(1)),
        ];
        let mut latencies = Latencies::default();
        let mut reads = [0; 3];
        for second in 0..100 {
            let mut peers = (0..3)
                .map(|store_id| Peer {
                    store_id,
                    ..Peer::default()
                })
                .collect();
            let store = latencies
                .pick(&mut peers, Moment(0).after(Duration::from_secs(second)))
                .unwrap()
                .store_id;
            latencies.record(store, took[store as usize]);
            reads[store as usize] += 1;
        }
        assert_eq!(reads, [10, 10, 80]);
    }
}
