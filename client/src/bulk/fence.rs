//! Changes the fences of all regions in a range, and resolves the locks that concern them.

use super::{SpaceClient, no_error};
use crate::admin::AdminClient;
use crate::error::Result;
use crate::routing::Target;
use crate::routing::cache::Route;
use crate::routing::expect;
use crate::routing::retry::{Effect, Retry, Wait};
use bytes::Bytes;
use futures::future::BoxFuture;
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{LockInfo, ScanLockRequest, ScanLockResponse};
use yadkv_proto::pdpb::{SplitRegionsRequest, SplitRegionsResponse};
use yadkv_proto::yadkvpb::{Fence, FenceAction, FenceRequest, FenceResponse};

/// The page size of `ScanLock` requests.
const LOCKS_PAGE: u32 = 256;

impl AdminClient {
    /// Applies a change to every region of its range. Raising a fence first splits the regions that
    /// extend beyond the range.
    pub fn fence(&self, change: Fence) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            const CALL: &str = "fence";
            let range = KeyRange::new(change.start.clone(), change.end.clone());
            let mut budget = self.router.budget(CALL, Effect::Checked);
            let mut next = range.start.clone();
            loop {
                let request = |context, _: &Route| {
                    FenceRequest {
                        context: Some(context),
                        fence: Some(change.clone()),
                    }
                    .into()
                };
                let target = Target::At(next.clone());
                let (route, response) = self.router.send(&mut budget, &target, request).await?;
                no_error(CALL, expect::<FenceResponse>(&budget, response)?.error)?;
                // The store has checked the epoch, so this is the range to which it applied the change.
                let region = KeyRange::of(&route.region);
                if change.action() == FenceAction::Raise && !range.covers(&region) {
                    self.split_at_ends(&range).await?;
                    let text = "the regions are not yet split at the ends of the range";
                    let retry = Retry::not_executed(Wait::Exponential, text);
                    budget.backoff(retry).await?;
                    continue;
                }
                if region.end.is_empty() || !range.contains(&region.end) {
                    return Ok(());
                }
                next = region.end;
                budget.renew(&self.router.options);
            }
        })
    }

    async fn split_at_ends(&self, range: &KeyRange) -> Result<()> {
        let ends = [&range.start, &range.end].into_iter();
        let split_keys: Vec<Bytes> = ends.filter(|key| !key.is_empty()).cloned().collect();
        let request = |header| {
            SplitRegionsRequest {
                header,
                split_keys: split_keys.clone(),
                ..Default::default()
            }
            .into()
        };
        let _: SplitRegionsResponse = self.ask("split at the ends of the range", request).await?;
        Ok(())
    }
}

impl SpaceClient {
    /// Waits until no transaction that has a key in the fenced `range` holds a lock anywhere in the
    /// space. Deleting the range could otherwise remove the record that decides such a lock.
    pub async fn resolve_locks(&self, range: &KeyRange) -> Result<()> {
        // Until those transactions have ended, they can still lock keys outside the range.
        self.resolve_locks_in(range, range).await?;
        self.resolve_locks_in(&KeyRange::default(), range).await
    }

    fn resolve_locks_in<'a>(
        &'a self,
        scanned: &'a KeyRange,
        range: &'a KeyRange,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            const CALL: &str = "resolve locks";
            let router = &self.router;
            let keyspace = &self.router.keyspace;
            let range = keyspace.wire_range(range);
            let transactions = self.transactions();
            let max_version = self.client.timestamp().await?.version();
            // An async-commit lock does not show where its transaction's other keys are.
            let matters = |lock: &&LockInfo| {
                let is_own = self.space.keyspace.is_some()
                    || !codec::keyspaces(b'x').contains(&codec::encode(&lock.key));
                let is_inside = range.contains(&lock.key) || range.contains(&lock.primary_lock);
                is_own && (is_inside || lock.use_async_commit)
            };
            let mut rest = keyspace.wire_range(scanned);
            let mut budget = router.budget(CALL, Effect::Read);
            loop {
                let request = |context, _: &Route| {
                    ScanLockRequest {
                        context: Some(context),
                        max_version,
                        start_key: rest.start.clone(),
                        end_key: rest.end.clone(),
                        limit: LOCKS_PAGE,
                    }
                    .into()
                };
                let target = Target::At(keyspace.routing_key(&rest.start));
                let (route, response) = router.send(&mut budget, &target, request).await?;
                let response: ScanLockResponse = expect(&budget, response)?;
                no_error(
                    CALL,
                    response
                        .error
                        .map(|error| format!("{error:?}"))
                        .unwrap_or_default(),
                )?;
                if let Some(lock) = response.locks.iter().find(matters) {
                    transactions.wait_for_lock(lock).await?;
                    budget.renew(&router.options);
                    continue;
                }
                rest.start = match response.locks.get(LOCKS_PAGE as usize - 1) {
                    Some(last) => [&last.key[..], &[0]].concat().into(),
                    None => keyspace.decode_boundary(&route.region.end_key),
                };
                if rest.start.is_empty() || rest.is_empty() {
                    return Ok(());
                }
                budget.renew(&router.options);
            }
        })
    }
}
