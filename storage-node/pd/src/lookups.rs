//! PD lookups that requests wait for: the owner of the V1 key space, and fresh timestamps.
//!
//! The results are cached, so few requests come here. They fail with `ServerIsBusy` if PD is
//! unavailable.

use crate::LocalStore;
use crate::client::reason;
use futures::{FutureExt, Stream, StreamExt};
use yadkv_client::runtime::CallError;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::yadkvpb::{ClaimV1Request, ClaimV1Response};
use yadkv_storage_core::dispatch::{Leadership, PdLookup, PendingLookup};
use yadkv_storage_core::request::region_error;

/// Maximum waiting requests.
pub const QUEUE: usize = 1024;

/// The task that performs the lookups and resubmits their requests.
pub struct Lookups<'a> {
    pub store: &'a LocalStore,
}

enum LookupError {
    /// The request is invalid.
    Invalid(String),
    /// The lookup failed.
    Unavailable(String),
}

impl Lookups<'_> {
    /// Runs until the queue ends. The queue must be ready whenever it has a request.
    pub async fn run(self, mut waiting: impl Stream<Item = Box<PendingLookup>> + Unpin) {
        let dispatcher = &self.store.dispatcher;
        while let Some(pending) = waiting.next().await {
            let result = match &pending.lookup {
                PdLookup::V1Owner(owner) => self.claim(*owner).await,
                PdLookup::Timestamp(ts) => self.check_timestamp(*ts).await,
                PdLookup::MaxTs(leadership) => self.sync_max_ts(leadership).await,
            };
            match result {
                Ok(()) => self.store.host.resubmit(pending),
                Err(LookupError::Invalid(reason)) => {
                    dispatcher.reject_invalid(&pending.request, pending.reply, reason)
                }
                Err(LookupError::Unavailable(reason)) => {
                    tracing::warn!(reason, "PD lookup failed");
                    let busy = region_error::busy("the placement driver is unavailable");
                    dispatcher.reject(&pending.request, pending.reply, busy.clone());
                    // The other queued requests would fail the same way.
                    while let Some(Some(other)) = waiting.next().now_or_never() {
                        dispatcher.reject(&other.request, other.reply, busy.clone());
                    }
                }
            }
        }
    }

    async fn claim(&self, owner: V1Owner) -> Result<(), LookupError> {
        let dispatcher = &self.store.dispatcher;
        if dispatcher.v1_owner.is_known() {
            return Ok(());
        }
        let request = ClaimV1Request {
            header: self.store.header(),
            owner: owner as i32,
        };
        let response = match self.store.pd.call(request).await {
            // This PD release has no transactions.
            Err(CallError::NotServed(_)) => ClaimV1Response {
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
            .persist(&*self.store.kv, response.owner());
        persisted.map_err(|error| LookupError::Unavailable(error.to_string()))
    }

    /// Rejects a timestamp that PD has not issued yet.
    async fn check_timestamp(&self, ts: u64) -> Result<(), LookupError> {
        let tso = &self.store.dispatcher.tso;
        if tso.covers(ts, self.store.pd.now()) {
            return Ok(());
        }
        let now = self.fresh_timestamp().await?;
        match tso.covers(ts, self.store.pd.now()) {
            true => Ok(()),
            false => Err(LookupError::Invalid(format!(
                "timestamp {ts} is in the future (now {now}); get a timestamp from PD"
            ))),
        }
    }

    /// Syncs a new leader's `max_ts`.
    async fn sync_max_ts(&self, leadership: &Leadership) -> Result<(), LookupError> {
        let dispatcher = &self.store.dispatcher;
        if !dispatcher.is_synced(leadership) {
            dispatcher.sync(leadership, self.fresh_timestamp().await?);
        }
        Ok(())
    }

    async fn fresh_timestamp(&self) -> Result<u64, LookupError> {
        self.store.timestamp().await.map_err(unavailable)
    }
}

fn unavailable(error: CallError) -> LookupError {
    LookupError::Unavailable(reason(&error).to_owned())
}
