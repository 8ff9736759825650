//! A watch's session on one store (`feedpb.proto`), and the lookups that assign spans to stores.

use super::CALL;
use crate::error::Result;
use crate::routing::cache::Route;
use crate::routing::retry::Effect;
use crate::routing::{Router, Target};
use crate::runtime::{CallError, Runtime};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::feedpb::{PollRequest, Subscription};
use yadkv_proto::key::KeyRange;

/// The longest time for which a store holds a poll.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// The number of spans per poll, and per round of lookups.
const SPANS_MAX: usize = 256;

/// A part of a span that lies in one region, and the address of that region's leader.
pub(super) struct Located {
    pub(super) range: KeyRange,
    pub(super) route: Arc<Route>,
    pub(super) address: Arc<str>,
}

/// Finds the leaders of the first ranges.
pub(super) async fn locate(router: &Router, ranges: Vec<KeyRange>) -> Result<Vec<Located>> {
    let mut found = Vec::new();
    for mut rest in ranges {
        while found.len() < SPANS_MAX {
            let mut budget = router.budget(CALL, Effect::Read);
            let route = router
                .route(&mut budget, &Target::At(rest.start.clone()))
                .await?;
            let Some(address) = router.address(&mut budget, route.leader().store_id).await? else {
                router.unknown_store(&route);
                break;
            };
            let range = rest.intersect(&route.range());
            rest.start = range.end.clone();
            found.push(Located {
                range,
                route,
                address,
            });
            if rest.start == rest.end {
                break;
            }
        }
    }
    Ok(found)
}

pub(super) struct Session {
    pub(super) id: u64,
    pub(super) address: Arc<str>,
    /// The start key and the route of each span.
    pub(super) spans: BTreeMap<u64, (Bytes, Arc<Route>)>,
    pub(super) is_polling: bool,
    /// True once a response has had a timestamp of PD's.
    pub(super) has_timestamp: bool,
    /// The store's reason why a span is not advancing, as of its last response.
    pub(super) delay: String,
    runtime: Arc<dyn Runtime>,
    cluster_id: u64,
    sequence: u64,
    last_span: u64,
    unsent: Vec<Subscription>,
    /// The last request without its subscriptions. The store needs its range to find the session.
    last: PollRequest,
}

impl Session {
    pub(super) fn new(router: &Router, address: Arc<str>) -> Self {
        Self {
            id: router.runtime.random(),
            address,
            spans: BTreeMap::new(),
            is_polling: false,
            has_timestamp: false,
            delay: String::new(),
            runtime: router.runtime.clone(),
            cluster_id: router.pd.cluster_id(),
            sequence: 0,
            last_span: 0,
            unsent: Vec::new(),
            last: PollRequest::default(),
        }
    }

    /// Adds a span with the next poll.
    pub(super) fn subscribe(&mut self, wanted: Subscription, route: Arc<Route>) {
        self.last_span += 1;
        let wanted = Subscription {
            span: self.last_span,
            region_id: route.region.id,
            ..wanted
        };
        self.spans
            .insert(wanted.span, (wanted.start.clone(), route));
        self.unsent.push(wanted);
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Adds the session's fields to a request, and sends it.
    pub(super) fn poll(
        &mut self,
        request: PollRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, std::result::Result<StoreResponse, CallError>> {
        self.last = request.clone();
        let subscribe = self
            .unsent
            .drain(..self.unsent.len().min(SPANS_MAX))
            .collect();
        let request = PollRequest {
            cluster_id: self.cluster_id,
            session: self.id,
            sequence: self.sequence,
            subscribe,
            ..request
        };
        self.sequence += 1;
        self.is_polling = true;
        self.runtime.store(
            &self.address,
            request.into(),
            timeout.saturating_add(POLL_WAIT),
        )
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // If this request is lost, the store drops the session after a while.
        let closed = self.poll(
            PollRequest {
                close: true,
                ..self.last.clone()
            },
            Duration::ZERO,
        );
        self.runtime.spawn(closed.map(drop).boxed());
    }
}
