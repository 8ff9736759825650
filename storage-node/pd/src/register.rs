//! Registers the store with PD and creates its bootstrap regions.
//!
//! The store id is persisted before it is announced, and the bootstrap regions are created only
//! once (`StoreRecord.regions_created`). Transient errors are retried. Permanent ones, such as a
//! wrong cluster or a rejected address, stop the node.

use crate::client::{check, reason, unavailable};
use crate::{LocalStore, Pd};
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_engine::Engine;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::metapb::{Region, Store};
use yadkv_proto::pdpb;
use yadkv_proto::recovery::OUTDATED_STORE;
use yadkv_proto::release::{OLDEST, UPGRADE_STEP};
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::raftstore::message::{Input, LifecycleInput};
use yadkv_storage_core::region::layout::FORMAT;
use yadkv_storage_core::region::records;
use yadkv_storage_core::region::records::StoreError;

/// The reason why a store cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error(
        "the data directory belongs to cluster {ours}, the placement driver's is {theirs}: check --pd. \
         If PD has lost its data, keep this directory, stop the empty PD, and rebuild it with `yadkv pd --recover`. \
         See \"Disaster recovery\" in the manual"
    )]
    OtherCluster { ours: u64, theirs: u64 },
    #[error("the placement driver refuses this store: {0}")]
    Refused(String),
    /// Such a PD admits stores that cannot apply this store's log entries.
    #[error(
        "the placement driver runs release {0}, but the oldest that this store works with is {OLDEST}: {UPGRADE_STEP}"
    )]
    OutdatedPd(String),
    /// The store has been decommissioned and is a tombstone.
    #[error(
        "store {0} was removed from the cluster and can never rejoin. If a recovery has declared it lost, \
         save its data with `yadkv store dump`"
    )]
    Removed(u64),
    #[error(
        "store {id} already runs at {address}, so one of the two data directories is a copy. To move the store, \
         stop it there first. To add a store, start it with an empty directory"
    )]
    Duplicate { id: u64, address: String },
    /// The caller must mark the directory, and restart the store frozen.
    #[error("{OUTDATED_STORE}")]
    Outdated,
    /// The identity could not be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

async fn retry<T, F, Fut>(pd: &Pd, what: &str, mut call: F) -> Result<T, RegisterError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, CallError>>,
{
    let mut backoff = Backoff::USUAL;
    let mut last_reason = None;
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(CallError::Refused(reason)) => return Err(RegisterError::Refused(reason)),
            Err(error) => {
                let reason = reason(&error).to_owned();
                if last_reason.as_ref() != Some(&reason) {
                    tracing::info!(reason, "waiting for the placement driver to {what}");
                    last_reason = Some(reason);
                }
                pd.back_off(&mut backoff).await;
            }
        }
    }
}

/// Waits until PD has a cluster id.
async fn cluster_id(pd: &Pd) -> Result<u64, RegisterError> {
    retry(pd, "answer", || async {
        match pd.cluster_id().await?.0 {
            0 => Err(unavailable("the cluster has no id yet")),
            id => Ok(id),
        }
    })
    .await
}

/// Returns the stored identity, or allocates and persists a new one.
pub async fn identity(
    pd: &Pd,
    kv: &dyn Engine,
    record: Option<StoreRecord>,
) -> Result<StoreRecord, RegisterError> {
    if let Some(record) = record {
        return Ok(record);
    }
    let cluster = ClusterId(cluster_id(pd).await?);
    let allocated = retry(pd, "allocate a store id", || async {
        let request = pdpb::AllocIdRequest {
            header: pd.header(cluster, StoreId::NONE),
            count: 1,
        };
        let response: pdpb::AllocIdResponse = pd.call(request).await?;
        check(response.header.as_ref())?;
        Ok(response.id)
    });
    let store_id = allocated.await?;
    let record = StoreRecord {
        format: FORMAT,
        cluster_id: cluster.0,
        store_id,
        regions_created: false,
    };
    records::write_store_record(kv, &record)?;
    Ok(record)
}

/// Checks the cluster id and registers the store.
pub async fn put_store(pd: &Pd, record: &StoreRecord, store: Store) -> Result<(), RegisterError> {
    let theirs = cluster_id(pd).await?;
    if theirs != record.cluster_id {
        return Err(RegisterError::OtherCluster {
            ours: record.cluster_id,
            theirs,
        });
    }
    let request = pdpb::PutStoreRequest {
        header: pd.header(ClusterId(record.cluster_id), StoreId(record.store_id)),
        store: Some(store),
    };
    retry(pd, "register this store", || async {
        let response: pdpb::PutStoreResponse = pd.call(request.clone()).await?;
        check(response.header.as_ref())
    })
    .await
}

/// Waits until the cluster is bootstrapped and creates the regions assigned to this store.
pub async fn create_bootstrap_regions(
    store: &LocalStore,
    record: &StoreRecord,
) -> Result<(), RegisterError> {
    let pd = &*store.pd;
    if record.regions_created {
        return Ok(());
    }
    let header = store.header();
    let regions = retry(pd, "bootstrap the cluster", || async {
        let request = pdpb::IsBootstrappedRequest {
            header: header.clone(),
        };
        let response: pdpb::IsBootstrappedResponse = pd.call(request).await?;
        if !response.bootstrapped {
            return Err(unavailable("not enough stores have registered yet"));
        }
        scan_regions(pd, header.clone()).await
    });
    let regions = regions.await?;
    store
        .host
        .broadcast(&|| Input::Lifecycle(LifecycleInput::Bootstrap(regions.clone())));
    wait_until_created(store, &regions).await?;
    records::write_store_record(
        &*store.kv,
        &StoreRecord {
            regions_created: true,
            ..*record
        },
    )?;
    Ok(())
}

/// Waits until the workers have persisted all bootstrap regions.
async fn wait_until_created(store: &LocalStore, regions: &[Region]) -> Result<(), StoreError> {
    let ours = regions
        .iter()
        .filter(|region| {
            region
                .peers
                .iter()
                .any(|peer| peer.store_id == store.dispatcher.store.0)
        })
        .count();
    while records::load_regions(&*store.kv)?.len() < ours {
        store.pd.sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn scan_regions(
    pd: &Pd,
    header: Option<pdpb::RequestHeader>,
) -> Result<Vec<Region>, CallError> {
    // An unbounded scan returns the exact region boundaries.
    let request = pdpb::ScanRegionsRequest {
        header,
        limit: 0,
        ..Default::default()
    };
    let response: pdpb::ScanRegionsResponse = pd.call(request).await?;
    check(response.header.as_ref())?;
    Ok(response
        .regions
        .into_iter()
        .filter_map(|region| region.region)
        .collect())
}
