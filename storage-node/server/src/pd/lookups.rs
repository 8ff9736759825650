//! PD lookups that requests wait for: the owner of the V1 key space, and fresh timestamps.
//!
//! The results are cached, so few requests come here. They fail with `ServerIsBusy` if PD is
//! unavailable.

use super::Pd;
use crate::clock;
use crate::service::RequestHandler;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use yadkv_proto::id::ClusterId;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{ClaimV1Request, ClaimV1Response};
use yadkv_storage_core::dispatch::{Leadership, PdLookup, PendingLookup};
use yadkv_storage_core::request::region_error;

/// Maximum waiting requests.
pub const QUEUE: usize = 1024;

/// The task that performs the lookups and resubmits their requests.
pub struct Lookups<'a> {
    pub pd: &'a Pd,
    pub cluster: ClusterId,
    pub handler: RequestHandler,
    pub waiting: mpsc::Receiver<Box<PendingLookup>>,
}

enum LookupError {
    /// The request is invalid.
    Invalid(String),
    /// The lookup failed.
    Unavailable(String),
}

impl Lookups<'_> {
    /// Runs until the channel closes.
    pub async fn run(mut self) {
        while let Some(pending) = self.waiting.recv().await {
            let result = match pending.lookup {
                PdLookup::V1Owner(owner) => self.claim(owner).await,
                PdLookup::Timestamp(ts) => self.check_timestamp(ts).await,
                PdLookup::MaxTs(leadership) => self.sync_max_ts(&leadership).await,
            };
            let PendingLookup { request, reply, .. } = *pending;
            match result {
                Ok(()) => self.handler.dispatch(request, reply, clock::now()),
                Err(LookupError::Invalid(reason)) => self
                    .handler
                    .dispatcher
                    .reject_invalid(&request, reply, reason),
                Err(LookupError::Unavailable(reason)) => {
                    tracing::warn!(reason, "PD lookup failed");
                    let busy = region_error::busy("the placement driver is unavailable");
                    self.handler
                        .dispatcher
                        .reject(&request, reply, busy.clone());
                    // The other queued requests would fail the same way.
                    while let Ok(other) = self.waiting.try_recv() {
                        let PendingLookup { request, reply, .. } = *other;
                        self.handler
                            .dispatcher
                            .reject(&request, reply, busy.clone());
                    }
                }
            }
        }
    }

    async fn claim(&self, owner: V1Owner) -> Result<(), LookupError> {
        let dispatcher = &self.handler.dispatcher;
        if dispatcher.v1_owner.is_known() {
            return Ok(());
        }
        let request = ClaimV1Request {
            header: self.pd.header(self.cluster, dispatcher.store),
            owner: owner as i32,
        };
        let asked = self.pd.call_with_channel(|channel| {
            let mut placement = PlacementClient::new(channel);
            let request = request.clone();
            async move { placement.claim_v1(request).await }
        });
        let response = match asked.await {
            // This PD release has no transactions.
            Err(status) if status.code() == Code::Unimplemented => ClaimV1Response {
                owner: V1Owner::Raw as i32,
                ..Default::default()
            },
            response => response.map_err(unavailable)?,
        };
        if !response.refused.is_empty() {
            return Err(LookupError::Invalid(response.refused));
        }
        let persisted = dispatcher
            .v1_owner
            .persist(&*self.handler.kv, response.owner());
        persisted.map_err(|error| LookupError::Unavailable(error.to_string()))
    }

    /// Rejects a timestamp that PD has not issued yet.
    async fn check_timestamp(&self, ts: u64) -> Result<(), LookupError> {
        let tso = &self.handler.dispatcher.tso;
        if tso.covers(ts, clock::moment()) {
            return Ok(());
        }
        let now = self.fresh_timestamp().await?;
        match tso.covers(ts, clock::moment()) {
            true => Ok(()),
            false => Err(LookupError::Invalid(format!(
                "timestamp {ts} is in the future (now {now}); get a timestamp from PD"
            ))),
        }
    }

    /// Syncs a new leader's `max_ts`.
    async fn sync_max_ts(&self, leadership: &Leadership) -> Result<(), LookupError> {
        let dispatcher = &self.handler.dispatcher;
        if !dispatcher.is_synced(leadership) {
            dispatcher.sync(leadership, self.fresh_timestamp().await?);
        }
        Ok(())
    }

    async fn fresh_timestamp(&self) -> Result<u64, LookupError> {
        self.pd
            .timestamp(&self.handler.dispatcher)
            .await
            .map_err(unavailable)
    }
}

fn unavailable(status: Status) -> LookupError {
    LookupError::Unavailable(status.message().to_owned())
}
