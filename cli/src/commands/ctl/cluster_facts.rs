//! Collects what PD's leader knows about the cluster's health.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use serde::de::DeserializeOwned;
use yadkv_admin_api::front::Fronts;
use yadkv_admin_client::survey::record_failure;
use yadkv_doctor::facts::{ClusterFacts, FailedRequest};
use yadkv_doctor::health::HealthChecker;

pub(super) async fn collect(pd: &Endpoints) -> CliResult<ClusterFacts> {
    let stores = pd_api::stores(pd).await?;
    let regions = pd_api::regions(pd).await?;
    let replicas = pd_api::replicas(pd).await?;
    let mut failed = Vec::new();
    let fronts: Option<Fronts> = ask_leader(pd, "/pd/api/v1/fronts", &mut failed).await;
    let paused = ask_leader(pd, "/pd/api/v1/schedulers?status=paused", &mut failed).await;
    Ok(ClusterFacts {
        regions: HealthChecker::new(&stores, replicas).count(regions),
        stores,
        replicas,
        balance: ask_leader(pd, "/pd/api/v1/balance", &mut failed).await,
        gc: ask_leader(pd, "/pd/api/v1/gc", &mut failed).await,
        backup: ask_leader(pd, "/pd/api/v1/backup", &mut failed).await,
        fronts: fronts.map_or(Vec::new(), |listed| listed.fronts),
        paused: paused.unwrap_or_default(),
        failed,
    })
}

async fn ask_leader<T: DeserializeOwned>(
    pd: &Endpoints,
    path: &'static str,
    failed: &mut Vec<FailedRequest>,
) -> Option<T> {
    record_failure(path, pd_api::get(pd, path).await, failed)
}
