//! Registers the store with PD and creates its bootstrap regions.
//!
//! The store id is persisted before it is announced, and the bootstrap regions are created only
//! once (`StoreRecord.regions_created`). Transient errors are retried. Permanent ones, such as a
//! wrong cluster or a rejected address, stop the node.

use super::{Pd, checked};
use crate::router::Router;
use std::time::Duration;
use tonic::{Code, Status};
use yadkv_engine::Engine;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::metapb::{PeerRole, Region, Store, StoreState};
use yadkv_proto::pdpb;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::region::layout::FORMAT;
use yadkv_storage_core::region::records;
use yadkv_storage_core::region::records::StoreError;
use yadkv_tls::error_text;

const RETRY: Duration = Duration::from_millis(200);
/// The time for which a store with unreplicated regions waits for PD before it serves them.
const MEMBERSHIP_WAIT: Duration = Duration::from_secs(10);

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
    /// The store has been decommissioned and is a tombstone.
    #[error(
        "store {0} was removed from the cluster and can never rejoin. If a recovery has declared it lost, \
         save its data with `yadkv store dump`"
    )]
    Removed(u64),
    /// The identity could not be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn is_permanent(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::FailedPrecondition | Code::InvalidArgument
    )
}

async fn retry<T, F, Fut>(what: &str, mut call: F) -> Result<T, RegisterError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, Status>>,
{
    let mut last_reason = None;
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(status) if is_permanent(&status) => {
                return Err(RegisterError::Refused(status.message().into()));
            }
            Err(status) => {
                let reason = error_text::of_status(&status);
                if last_reason.as_ref() != Some(&reason) {
                    tracing::info!(reason, "waiting for the placement driver to {what}");
                    last_reason = Some(reason);
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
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
    let members = retry("answer", || async {
        let members = pd.members().await?;
        match members
            .header
            .as_ref()
            .map_or(0, |header| header.cluster_id)
        {
            0 => Err(Status::unavailable("the cluster has no id yet")),
            id => Ok(ClusterId(id)),
        }
    });
    let cluster = members.await?;
    let allocated = retry("allocate a store id", || async {
        let request = pdpb::AllocIdRequest {
            header: pd.header(cluster, StoreId::NONE),
            count: 1,
        };
        let response = pd.call(|mut pd| {
            let request = request.clone();
            async move { pd.alloc_id(request).await }
        });
        let response = response.await?;
        checked(response.header.clone().as_ref(), response)
    });
    let store_id = allocated.await?.id;
    let record = StoreRecord {
        format: FORMAT,
        cluster_id: cluster.0,
        store_id,
        regions_created: false,
    };
    records::write_store_record(kv, &record)?;
    Ok(record)
}

/// Asks PD whether the store has been removed, if it is the only voter of a region. Its other regions
/// need no such check, because PD gives a removed store no addresses of peers.
pub async fn check_membership(
    pd: &Pd,
    kv: &dyn Engine,
    record: &StoreRecord,
) -> Result<(), RegisterError> {
    let store_id = record.store_id;
    let is_alone = |region: &Region| {
        region
            .peers
            .iter()
            .all(|peer| peer.store_id == store_id || peer.role() == PeerRole::Learner)
    };
    if !records::active_regions(kv)?
        .iter()
        .any(|(region, _)| is_alone(region))
    {
        return Ok(());
    }
    let header = &pd.header(ClusterId(record.cluster_id), StoreId::NONE);
    let asked = retry("confirm this store", || {
        pd.call(|mut pd| async move {
            pd.get_store(pdpb::GetStoreRequest {
                header: header.clone(),
                store_id,
            })
            .await
        })
    });
    let response = tokio::time::timeout(MEMBERSHIP_WAIT, asked)
        .await
        .ok()
        .and_then(Result::ok);
    match response
        .and_then(|response| response.store)
        .map(|store| store.state())
    {
        Some(StoreState::Tombstone) => Err(RegisterError::Removed(store_id)),
        _ => Ok(()),
    }
}

/// Checks the cluster id and registers the store.
pub async fn put_store(pd: &Pd, record: &StoreRecord, store: Store) -> Result<(), RegisterError> {
    let members = retry("answer", || async {
        let members = pd.members().await?;
        match members
            .header
            .as_ref()
            .map_or(0, |header| header.cluster_id)
        {
            0 => Err(Status::unavailable("the cluster has no id yet")),
            id => Ok(id),
        }
    });
    let theirs = members.await?;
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
    retry("register this store", || async {
        let response = pd.call(|mut pd| {
            let request = request.clone();
            async move { pd.put_store(request).await }
        });
        let response = response.await?;
        checked(response.header.clone().as_ref(), response)
    })
    .await
    .map(|_| ())
}

/// Waits until the cluster is bootstrapped and creates the regions assigned to this store.
pub async fn create_bootstrap_regions(
    pd: &Pd,
    kv: &dyn Engine,
    record: &StoreRecord,
    router: &Router,
) -> Result<(), RegisterError> {
    if record.regions_created {
        return Ok(());
    }
    let header = pd.header(ClusterId(record.cluster_id), StoreId(record.store_id));
    let regions = retry("bootstrap the cluster", || async {
        let request = pdpb::IsBootstrappedRequest {
            header: header.clone(),
        };
        let ask = pd.call(|mut pd| {
            let request = request.clone();
            async move { pd.is_bootstrapped(request).await }
        });
        if !ask.await?.bootstrapped {
            return Err(Status::unavailable("not enough stores have registered yet"));
        }
        scan_regions(pd, header.clone()).await
    });
    let regions = regions.await?;
    router.broadcast(|| Input::Bootstrap(regions.clone()));
    wait_until_created(kv, record.store_id, &regions).await?;
    records::write_store_record(
        kv,
        &StoreRecord {
            regions_created: true,
            ..*record
        },
    )?;
    Ok(())
}

/// Waits until the workers have persisted all bootstrap regions.
async fn wait_until_created(
    kv: &dyn Engine,
    store: u64,
    regions: &[Region],
) -> Result<(), StoreError> {
    let ours = regions
        .iter()
        .filter(|region| region.peers.iter().any(|peer| peer.store_id == store))
        .count();
    while records::load_regions(kv)?.len() < ours {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn scan_regions(pd: &Pd, header: Option<pdpb::RequestHeader>) -> Result<Vec<Region>, Status> {
    // An unbounded scan returns the exact region boundaries.
    let request = pdpb::ScanRegionsRequest {
        header,
        limit: 0,
        ..Default::default()
    };
    let response = pd.call(|mut pd| {
        let request = request.clone();
        async move { pd.scan_regions(request).await }
    });
    let response = response.await?;
    let response = checked(response.header.clone().as_ref(), response)?;
    Ok(response
        .regions
        .into_iter()
        .filter_map(|region| region.region)
        .collect())
}
