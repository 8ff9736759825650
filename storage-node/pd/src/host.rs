//! The store as its PD tasks see it.

use crate::client::{Pd, check, unavailable};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use std::sync::Arc;
use yadkv_client::runtime::CallError;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::{GetMinTsRequest, GetMinTsResponse, RequestHeader};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ClaimV1Request, ClaimV1Response, SweepRequest, SweepResponse};
use yadkv_storage_core::dispatch::{Dispatcher, PendingLookup};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::split::measure::SplitLimits;

/// The store's threads and settings.
pub trait Host: Send + Sync {
    /// Sends an input to a region's worker. A request that finds the inbox full is rejected.
    fn send(&self, region: RegionId, input: Input);

    /// Sends an input to every worker, and waits while an inbox is full.
    fn broadcast(&self, input: &dyn Fn() -> Input);

    /// Sends an input to every worker whose inbox is not full.
    fn offer(&self, input: &dyn Fn() -> Input);

    /// Dispatches a request again, after its lookup has succeeded.
    fn resubmit(&self, pending: Box<PendingLookup>);

    /// Executes one batch of GC like a client's request. Returns `None` if that fails.
    fn sweep(&self, request: SweepRequest) -> BoxFuture<'_, Option<SweepResponse>>;

    /// Starts work that waits for the disk, where it does not hold up the other tasks.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Returns the size at which a region splits, which can change online.
    fn split_limits(&self) -> SplitLimits;
}

/// A store whose regions are open.
#[derive(Clone)]
pub struct LocalStore {
    pub pd: Arc<Pd>,
    pub dispatcher: Arc<Dispatcher>,
    /// The data engine.
    pub kv: Arc<dyn Engine>,
    pub host: Arc<dyn Host>,
}

impl LocalStore {
    /// Returns the header for a request to PD.
    pub fn header(&self) -> Option<RequestHeader> {
        let mut header = self
            .pd
            .header(self.dispatcher.cluster, self.dispatcher.store)?;
        let evidence = header.evidence.get_or_insert_default();
        // A store that was declared lost must not confirm the PD that was lost with it.
        evidence.is_unsure = !self.is_cleared();
        evidence.sequence = Some(self.dispatcher.store_state.sequences.own());
        Some(header)
    }

    /// Returns whether the store may serve.
    pub fn is_cleared(&self) -> bool {
        self.dispatcher
            .store_state
            .clearance
            .is_valid(self.pd.now())
    }

    /// Fetches a timestamp, and updates the dispatcher's estimate of PD's time.
    pub async fn timestamp(&self) -> Result<Ts, CallError> {
        let asked = self.pd.now();
        let header = self.header();
        let response: GetMinTsResponse = self.pd.call(GetMinTsRequest { header }).await?;
        check(response.header.as_ref())?;
        let now = response.timestamp.unwrap_or_default();
        let now = Ts::from(now);
        self.dispatcher.tso.update(now, asked);
        Ok(now)
    }

    /// Claims the V1 key space unless it has an owner, and persists the owner that PD reports. A claim for
    /// [`V1Owner::Nobody`] only asks.
    pub(crate) async fn settle_v1_owner(&self, claim: V1Owner) -> Result<(), CallError> {
        let ownership = &self.dispatcher.v1_owner;
        if ownership.is_known() {
            return Ok(());
        }
        let request = ClaimV1Request {
            header: self.header(),
            owner: claim as i32,
        };
        let response: ClaimV1Response = self.pd.call(request).await?;
        if !response.refused.is_empty() {
            return Err(CallError::Refused(response.refused));
        }
        let persisted = ownership.persist(&*self.kv, response.owner());
        persisted.map_err(|error| unavailable(&error.to_string()))
    }

    /// Runs work that waits for the disk. Returns `None` if the process stops before it is done.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.host.spawn_blocking(Box::new(move || {
            // Nobody needs the result if the task has been dropped.
            let _ = sender.send(work());
        }));
        result.await.ok()
    }
}
