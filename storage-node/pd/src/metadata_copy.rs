//! Refreshes the store's copy of PD's metadata, which has the access policy. The same request reports
//! the demand on the quotas, and returns this store's shares.

use crate::LocalStore;
use futures::future::select;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::accesspb::{Demand, Usage};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::recoverypb::{MetadataCopy, SyncMetadataRequest, SyncMetadataResponse};
use yadkv_proto::storagepb::V1Owner;

/// A rebuilt PD may lack the changes of this last interval.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while access control is in use, which bounds the delay of a revocation.
const ACCESS_INTERVAL: Duration = Duration::from_millis(200);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the copy and enforces its policy. The default methods suit a store without access control.
pub trait Holder {
    /// Returns the newest copy, whether or not it has been saved.
    fn copy(&self) -> Arc<MetadataCopy>;

    /// Enforces a newer copy at once, and starts to save it.
    fn replace(&self, copy: MetadataCopy);

    /// Returns the wall clock in Unix milliseconds.
    fn wall_ms(&self) -> u64;

    /// Records whether the last request has reached PD.
    fn set_reaches_pd(&self, _reaches: bool) {}

    fn is_access_in_use(&self) -> bool {
        false
    }

    /// Returns the demand on the quotas since the last call.
    fn take_demand(&self) -> Vec<Demand> {
        Vec::new()
    }

    fn update_quotas(&self, _usage: &[Usage]) {}
}

/// Refreshes the copy until the future is dropped.
pub async fn run(store: &LocalStore, holder: &impl Holder) {
    let pd = &store.pd;
    let follow = async {
        holder.update_quotas(&[]);
        let mut backoff = Backoff::USUAL;
        loop {
            let copy = holder.copy();
            let request = SyncMetadataRequest {
                demand: holder.take_demand(),
                ..copy.request(store.header())
            };
            // The store's heartbeats already log an unreachable PD.
            let response = pd.call::<SyncMetadataResponse>(request).await.ok();
            holder.set_reaches_pd(response.is_some());
            let mut interval = if holder.is_access_in_use() {
                ACCESS_INTERVAL
            } else {
                INTERVAL
            };
            if response.is_some() {
                backoff.reset();
            } else {
                // A PD that has started waits for this request.
                interval = interval.min(pd.delay(&mut backoff));
            }
            if let Some(mut response) = response {
                // The store may have begun to serve while PD was unreachable.
                store
                    .dispatcher
                    .store_state
                    .check_own_sequence(response.yours);
                let usage = std::mem::take(&mut response.usage);
                if let Some(next) = copy.refreshed(response, holder.wall_ms()) {
                    pd.require_state(store.dispatcher.cluster, &next);
                    holder.replace(next);
                }
                holder.update_quotas(&usage);
                learn_v1_owner(store, &holder.copy()).await;
            }
            select(pd.sleep(interval), pd.sync_requested()).await;
        }
    };
    let announce = async {
        loop {
            pd.sleep(ANNOUNCE_INTERVAL).await;
            pd.announce_generation().await;
        }
    };
    futures::future::join(follow, announce).await;
}

/// Learns the owner of the V1 key space on a store that has served no V1 write. Otherwise that store would answer
/// the other kind of client with empty results instead of a refusal.
async fn learn_v1_owner(store: &LocalStore, copy: &MetadataCopy) {
    let cluster = copy.metadata.as_ref().and_then(|all| all.cluster.as_ref());
    if cluster.is_none_or(|cluster| cluster.v1_owner() == V1Owner::Nobody) {
        return;
    }
    // The copy is only a hint, because its owner means nothing before the bootstrap.
    if let Err(error) = store.settle_v1_owner(V1Owner::Nobody).await {
        tracing::debug!(%error, "cannot learn the owner of the V1 key space; retrying");
    }
}
