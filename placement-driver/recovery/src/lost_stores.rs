//! Rebuilds the regions that have lost their quorum, while PD is running.
//!
//! PD only makes the lost stores tombstones. It learns of the new regions from their heartbeats, as it
//! does after a split, and its replica checker then adds their other replicas.

use crate::planner::{assign_ids, plan};
use crate::report::{Confirmation, Error, Report, Result};
use crate::stores::{self, Identity, Stores};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_client::{AdminClient, Client};
use yadkv_placement_core::cluster::id_allocator::COUNT_MAX;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::{Region, StoreState};
use yadkv_proto::pdpb::{
    self, AllocIdRequest, AllocIdResponse, ScanRegionsRequest, ScanRegionsResponse,
};
use yadkv_proto::recoverypb::{
    Metadata, MetadataCopy, NewRegion, Plan, RemoveLostStoreRequest, RemoveLostStoreResponse,
    SyncMetadataResponse,
};

/// The wait for the new regions' leaders to report to PD.
const LEADER_TIMEOUT: Duration = Duration::from_secs(120);
const LEADER_POLL: Duration = Duration::from_millis(250);

/// Returns the plan without changing anything.
pub async fn dry_run(client: &Client, lost: &[u64]) -> Result<Report> {
    Ok(QuorumRecovery::inspect(client, lost).await?.report())
}

/// Applies the confirmed plan, or finishes it after an interruption. Returns once its ranges are served.
pub async fn apply(client: &Client, lost: &[u64], confirmation: &Confirmation) -> Result<Report> {
    let mut recovery = QuorumRecovery::inspect(client, lost).await?;
    if recovery.stores.all_serve() {
        let report = recovery.report();
        let mut lost = report
            .metadata
            .stores
            .iter()
            .filter(|store| lost.contains(&store.id));
        if lost.all(|store| store.state() == StoreState::Tombstone)
            && report.plan.regions.is_empty()
        {
            return Ok(report);
        }
        // A mistyped id should not pause the cluster.
        report.confirmed_by(confirmation)?;
    }
    let members = recovery.admin.members().await?.members;
    let pd: Vec<String> = members
        .into_iter()
        .flat_map(|member| member.client_urls)
        .collect();
    let result = recovery.run_frozen(confirmation).await;
    let report = recovery.stores.finish(result, &pd).await?;
    wait_for_leaders(client, &report.plan).await?;
    Ok(report)
}

struct QuorumRecovery {
    admin: AdminClient,
    lost: Vec<u64>,
    metadata: Metadata,
    /// PD's region map, which is never newer than the inventories.
    map: Vec<Region>,
    stores: Stores,
}

impl QuorumRecovery {
    async fn inspect(client: &Client, lost: &[u64]) -> Result<Self> {
        let admin = client.admin();
        let runtime = client.runtime();
        let cluster_id = client.cluster_id();
        let response: SyncMetadataResponse = admin
            .ask("metadata", |header| {
                MetadataCopy::default().request(header).into()
            })
            .await?;
        let metadata = *response.metadata.unwrap_or_default();
        if let Some(id) = lost
            .iter()
            .find(|id| metadata.stores.iter().all(|store| store.id != **id))
        {
            return Err(Error::Failed(format!(
                "there is no store {id}: see `yadkv ctl store`"
            )));
        }
        let members = metadata
            .stores
            .iter()
            .filter(|store| store.state() != StoreState::Tombstone);
        let (gone, live): (Vec<_>, Vec<_>) = members.partition(|store| lost.contains(&store.id));
        // A store that still runs could serve the old regions beside the rebuilt ones.
        let probed = join_all(
            gone.iter()
                .map(|store| stores::probe(&**runtime, &store.address)),
        )
        .await;
        if let Some(Identity { store_id: id, .. }) = probed
            .iter()
            .flatten()
            .find(|found| found.cluster_id == cluster_id && lost.contains(&found.store_id))
        {
            return Err(Error::Failed(format!(
                "store {id} is not lost, because it responds"
            )));
        }
        // The map is read before the inventories. A newer one would have regions that seem to have
        // no replicas.
        let map: Vec<_> = region_map(&admin)
            .await?
            .into_iter()
            .filter_map(|found| found.region)
            .collect();
        if map.is_empty() {
            return Err(Error::Failed("the cluster has no regions yet".into()));
        }
        let addresses = live.iter().map(|store| store.address.clone()).collect();
        let stores = Stores::inspect(runtime.clone(), addresses, |store| {
            stores::hears_from(lost, store)
        })
        .await?;
        let mut pairs = live.iter().zip(&stores.inventories);
        if let Some((store, _)) = pairs
            .find(|(store, found)| (found.cluster_id, found.store_id) != (cluster_id, store.id))
        {
            let id = store.id;
            let address = &store.address;
            return Err(Error::Failed(format!(
                "another store responds at {address}: start store {id}, or name it in --lost-stores"
            )));
        }
        let lost = BTreeSet::from_iter(lost).into_iter().copied().collect();
        Ok(Self {
            admin,
            lost,
            metadata,
            map,
            stores,
        })
    }

    fn report(&self) -> Report {
        match self.stores.decided() {
            Some(plan) => Report {
                plan,
                corrupt: self.new_report().corrupt,
                metadata: self.metadata.clone(),
                is_resumed: true,
            },
            None => self.new_report(),
        }
    }

    fn new_report(&self) -> Report {
        let planned = plan(&self.stores.inventories, &self.map);
        Report {
            plan: Plan {
                lost_stores: self.lost.clone(),
                ..planned.plan
            },
            corrupt: planned.corrupt,
            metadata: self.metadata.clone(),
            is_resumed: false,
        }
    }

    async fn run_frozen(&mut self, confirmation: &Confirmation) -> Result<Report> {
        self.stores.freeze().await?;
        let mut report = self.report();
        if report.is_resumed {
            self.execute(&report.plan).await?;
            // More may have been lost since that plan was decided.
            self.stores.freeze().await?;
            let rest = self.new_report();
            let is_covered = self
                .lost
                .iter()
                .all(|id| report.plan.lost_stores.contains(id));
            if is_covered && rest.plan.regions.is_empty() && rest.plan.retirements.is_empty() {
                return Ok(report);
            }
            report = rest;
        }
        // The stores have served until the freeze, so this plan may lose more than the dry run's.
        let mut report = report.confirmed_by(confirmation)?;
        let ids = self.allocate_ids(2 * report.plan.regions.len()).await?;
        assign_ids(&mut report.plan, ids);
        self.stores.stage(&report.plan).await?;
        self.execute(&report.plan).await?;
        Ok(report)
    }

    /// Removes the lost stores from PD first, so that they find no peers by the time a new region exists.
    async fn execute(&self, plan: &Plan) -> Result<()> {
        for store_id in plan.lost_stores.iter().copied() {
            let request = |header| RemoveLostStoreRequest { header, store_id }.into();
            let _: RemoveLostStoreResponse = self.admin.ask("remove a lost store", request).await?;
        }
        self.stores.execute().await
    }

    async fn allocate_ids(&self, wanted: usize) -> Result<Vec<u64>> {
        let mut ids = Vec::new();
        while ids.len() < wanted {
            let count = ((wanted - ids.len()) as u64).min(COUNT_MAX) as u32;
            let first: AllocIdResponse = self
                .admin
                .ask("allocate ids", |header| {
                    AllocIdRequest { header, count }.into()
                })
                .await?;
            ids.extend((first.id..).take(count as usize));
        }
        Ok(ids)
    }
}

/// Returns all regions. Only an unbounded scan has their exact boundaries.
async fn region_map(admin: &AdminClient) -> Result<Vec<pdpb::Region>> {
    let request = |header| {
        ScanRegionsRequest {
            header,
            ..ScanRegionsRequest::default()
        }
        .into()
    };
    Ok(admin
        .ask::<ScanRegionsResponse>("regions", request)
        .await?
        .regions)
}

async fn wait_for_leaders(client: &Client, plan: &Plan) -> Result<()> {
    let version = |region: &Region| region.region_epoch.map(|epoch| epoch.version);
    let wanted = plan
        .regions
        .first()
        .and_then(|new| version(new.descriptor()));
    let rebuilt: RangeSet = plan.regions.iter().map(NewRegion::range).collect();
    // PD may still list an old region with its lost leader, so a leader alone proves nothing.
    let is_pending = |found: &pdpb::Region| {
        let region = found
            .region
            .as_ref()
            .filter(|region| rebuilt.overlaps(&KeyRange::of(region)));
        region.is_some_and(|region| version(region) < wanted || found.leader.is_none())
    };
    let runtime = client.runtime();
    let started = client.runtime().now();
    while region_map(&client.admin()).await?.iter().any(is_pending) {
        if runtime.now().since(started) > LEADER_TIMEOUT {
            let reason = "the plan is applied, but some new regions have not reported to PD: see `yadkv ctl cluster`";
            return Err(Error::Failed(reason.into()));
        }
        runtime.sleep(LEADER_POLL).await;
    }
    Ok(())
}
