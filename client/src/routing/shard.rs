//! Splits multi-key requests into shards by region and size, and sends them concurrently.
//!
//! Failed shards are regrouped by the updated region cache and retried. At most one request per
//! region and `Options::concurrency` in total are in flight, because more would only delay other
//! clients. Each finished shard extends the deadline by its size, so a large batch goes on while it advances.

use super::cache::Route;
use super::retry::{Effect, Failure, Retry, RetryBudget, Wait};
use super::{Router, Target};
use crate::error::{Error, Result};
use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb;

/// Smaller shards need more Raft entries, and larger ones block other requests for longer.
const SHARD_ITEMS_MAX: usize = 1024;

/// Well below the 8 MiB limit of a Raft entry.
const SHARD_BYTES_MAX: usize = 512 * 1024;
/// A transaction above this size uses shards of [`LARGE_TXN_SHARD_BYTES`], which trades its own
/// throughput for the latency of other clients.
const LARGE_TXN_BYTES: usize = 8 << 20;
const LARGE_TXN_SHARD_BYTES: usize = 32 * 1024;
/// The factor by which the shards of a read shrink after a response was too large.
const SHRINK_FACTOR: usize = 4;

/// The size of one shard. A single larger item gets a shard of its own.
#[derive(Clone, Copy)]
pub(crate) struct ShardLimits {
    pub(crate) items: usize,
    pub(crate) bytes: usize,
}

impl ShardLimits {
    pub(crate) const USUAL: Self = Self {
        items: SHARD_ITEMS_MAX,
        bytes: SHARD_BYTES_MAX,
    };
}

/// One item of a batch.
pub(crate) trait Item: Clone + Send + Sync {
    /// Returns the wire key.
    fn key(&self) -> &Bytes;
    /// Returns the size that the item adds to a request.
    fn bytes(&self) -> usize;
    /// Returns the maximum shard size for a batch of the given total size.
    fn shard_bytes_max(_batch_bytes: usize) -> usize {
        SHARD_BYTES_MAX
    }
}

impl Item for Bytes {
    fn key(&self) -> &Bytes {
        self
    }

    fn bytes(&self) -> usize {
        self.len()
    }
}

impl Item for kvrpcpb::KvPair {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

/// Is called for each request whose effect is known: with its response, or with `None` if it was not executed.
pub(crate) type OnKnown<'a, T> = dyn Fn(&[T], Option<&StoreResponse>) + Sync + 'a;

struct Shard<T> {
    route: Arc<Route>,
    items: Vec<T>,
}

/// Groups consecutive shards of the same region.
fn by_region<T>(shards: Vec<Shard<T>>) -> Vec<Vec<Shard<T>>> {
    let mut regions: Vec<Vec<Shard<T>>> = Vec::new();
    for shard in shards {
        match regions.last_mut() {
            Some(last) if last[0].route.region.id == shard.route.region.id => last.push(shard),
            _ => regions.push(vec![shard]),
        }
    }
    regions
}

impl Router {
    /// Sends every item to its region. Returns each shard's items and response, in no particular
    /// order.
    ///
    /// Items with the same key keep their order.
    pub(crate) async fn send_sharded<T: Item>(
        &self,
        call: &'static str,
        effect: Effect,
        items: Vec<T>,
        make: impl Fn(Box<kvrpcpb::Context>, Vec<T>) -> StoreRequest + Sync,
    ) -> Result<Vec<(Vec<T>, StoreResponse)>> {
        let mut budget = self.budget(call, effect);
        self.send_all(&mut budget, items, make, &|_, _| {}).await
    }

    /// Works like [`Self::send_sharded`], with the caller's retry budget.
    pub(crate) async fn send_all<T: Item>(
        &self,
        budget: &mut RetryBudget,
        items: Vec<T>,
        make: impl Fn(Box<kvrpcpb::Context>, Vec<T>) -> StoreRequest + Sync,
        on_known: &OnKnown<'_, T>,
    ) -> Result<Vec<(Vec<T>, StoreResponse)>> {
        let mut limits = ShardLimits {
            bytes: T::shard_bytes_max(items.iter().map(Item::bytes).sum()),
            ..ShardLimits::USUAL
        };
        let mut placed: Vec<_> = items
            .into_iter()
            .map(|item| (self.keyspace.routing_key(item.key()), item))
            .collect();
        placed.sort_by(|(left, _), (right, _)| left.cmp(right));
        // The pending items stay in key order, so a shard has all of them between its first key and its last. A store
        // relies on that to tell which keys an earlier copy has written.
        let mut pending: Vec<T> = placed.into_iter().map(|(_, item)| item).collect();
        let mut responses = Vec::new();
        while !pending.is_empty() {
            let shards = self
                .shards(budget, std::mem::take(&mut pending), limits)
                .await?;
            if shards.len() > 1 && self.throttle.is_active() {
                Box::pin(self.take_turn_for_all(budget, &shards)).await?;
            }
            self.identify_write(budget);
            let may_shrink = budget.may_shrink_shards();
            let has_several = shards.len() > 1;
            let whole = Mutex::new(&mut *budget);
            let mut sent = stream::iter(by_region(shards))
                .map(async |shards| {
                    let mut tried = Vec::with_capacity(shards.len());
                    let mut shards = shards.into_iter();
                    for shard in &mut shards {
                        let own = RetryBudget::clone(&whole.lock());
                        let (items, result) = self.send_shard(own, shard, &make, on_known).await;
                        if has_several && let Ok(response) = &result {
                            let sent: usize = items.iter().map(Item::bytes).sum();
                            let bytes = sent + response.encoded_len();
                            whole.lock().earn(items.len(), bytes, &self.options);
                        }
                        tried.push((items, result));
                        // The region's remaining shards would fail for the same reason.
                        if tried.last().is_some_and(|(_, result)| result.is_err()) {
                            break;
                        }
                    }
                    let untried: Vec<T> = shards.flat_map(|shard| shard.items).collect();
                    (tried, untried)
                })
                .buffered(self.options.concurrency.max(1));
            let mut progress = false;
            let mut failures = Vec::new();
            while let Some((tried, untried)) = sent.next().await {
                for (items, result) in tried {
                    match result {
                        Ok(answer) => {
                            responses.push((items, answer));
                            progress = true;
                        }
                        // The size of the values is not known before they are read.
                        Err(Failure::Final(Error::TooLarge { .. }))
                            if may_shrink && items.len() > 1 =>
                        {
                            limits.items = limits.items.min(items.len().div_ceil(SHRINK_FACTOR));
                            pending.extend(items);
                        }
                        Err(Failure::Final(error) | Failure::Denied(error)) => return Err(error),
                        Err(Failure::Retryable(retry)) => {
                            pending.extend(items);
                            failures.push(retry);
                        }
                    }
                }
                pending.extend(untried);
            }
            drop(sent);
            let last = failures.pop();
            failures.iter().for_each(|failure| budget.note(failure));
            if progress {
                budget.progress(&self.options);
            }
            if let Some(last) = last {
                budget.backoff(last).await?;
            }
        }
        Ok(responses)
    }

    /// Lets a call wait once, at the most overloaded of its stores. If each shard waited for itself, most calls would get
    /// only some of their shards through.
    async fn take_turn_for_all<T>(
        &self,
        budget: &mut RetryBudget,
        shards: &[Shard<T>],
    ) -> Result<()> {
        let stores = shards.iter().map(|shard| shard.route.leader().store_id);
        let lines = stores.map(|store| (self.throttle.waiting((store, budget.call)), store));
        if let Some((Some(_), store)) = lines.max()
            && let Some(mut turn) = self.join_line(budget, store)
        {
            budget.wait_for_turn(&mut turn, store).await?;
            budget.set_under_way();
        }
        Ok(())
    }

    /// Sends all items in one request. Returns `None` if they span regions or exceed one shard.
    pub(crate) async fn send_together<T: Item>(
        &self,
        budget: &mut RetryBudget,
        items: &[T],
        limits: ShardLimits,
        make: impl Fn(Box<kvrpcpb::Context>, Vec<T>) -> StoreRequest + Sync,
        on_known: &OnKnown<'_, T>,
    ) -> Result<Option<StoreResponse>> {
        loop {
            let mut shards = self.shards(budget, items.to_vec(), limits).await?;
            let Some(shard) = shards.pop().filter(|_| shards.is_empty()) else {
                return Ok(None);
            };
            match self
                .send_shard(budget.clone(), shard, &make, on_known)
                .await
                .1
            {
                Ok(answer) => return Ok(Some(answer)),
                Err(Failure::Final(error) | Failure::Denied(error)) => return Err(error),
                Err(Failure::Retryable(retry)) => budget.backoff(retry).await?,
            }
        }
    }

    /// Returns whether the known regions let one request carry all items.
    pub(crate) async fn fits_one_request<T: Item>(
        &self,
        budget: &mut RetryBudget,
        items: Vec<T>,
    ) -> Result<bool> {
        Ok(self.shards(budget, items, ShardLimits::USUAL).await?.len() == 1)
    }

    async fn send_shard<T: Item>(
        &self,
        mut budget: RetryBudget,
        shard: Shard<T>,
        make: &(impl Fn(Box<kvrpcpb::Context>, Vec<T>) -> StoreRequest + Sync),
        on_known: &OnKnown<'_, T>,
    ) -> (Vec<T>, std::result::Result<StoreResponse, Failure>) {
        let make = |context| make(context, shard.items.clone());
        let on_held_back = || on_known(&shard.items, None);
        let result = self
            .attempt_any(&mut budget, &shard.route, make, on_held_back)
            .await;
        let result = result.map_err(|failure| match failure {
            // This shard timed out, but only the caller knows the outcome of the whole call.
            Failure::Final(Error::Unavailable { last, .. }) => {
                Retry::not_executed(Wait::Exponential, last).into()
            }
            Failure::Final(Error::OutcomeUnknown { last, .. }) => Retry::unknown(last).into(),
            failure => failure,
        });
        match &result {
            Ok(response) => on_known(&shard.items, Some(response)),
            Err(Failure::Denied(_)) => on_known(&shard.items, None),
            Err(Failure::Retryable(retry)) if !retry.maybe_executed => on_known(&shard.items, None),
            Err(Failure::Retryable(_) | Failure::Final(_)) => {}
        }
        (shard.items, result)
    }

    async fn shards<T: Item>(
        &self,
        budget: &mut RetryBudget,
        items: Vec<T>,
        limits: ShardLimits,
    ) -> Result<Vec<Shard<T>>> {
        let mut shards: Vec<Shard<T>> = Vec::new();
        let mut bytes = 0;
        for item in items {
            let routing_key = self.keyspace.routing_key(item.key());
            let fits = shards.last().is_some_and(|shard| {
                shard.route.range().contains(&routing_key)
                    && shard.items.len() < limits.items
                    && bytes + item.bytes() <= limits.bytes
            });
            bytes = if fits {
                bytes + item.bytes()
            } else {
                item.bytes()
            };
            match shards.last_mut() {
                Some(shard) if fits => shard.items.push(item),
                _ => {
                    let route = self.route(budget, &Target::At(routing_key)).await?;
                    shards.push(Shard {
                        route,
                        items: vec![item],
                    });
                }
            }
        }
        Ok(shards)
    }
}

impl Item for kvrpcpb::Mutation {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    fn shard_bytes_max(batch_bytes: usize) -> usize {
        if batch_bytes > LARGE_TXN_BYTES {
            LARGE_TXN_SHARD_BYTES
        } else {
            SHARD_BYTES_MAX
        }
    }
}
