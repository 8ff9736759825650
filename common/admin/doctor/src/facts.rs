//! What PD and each server report. A part that is unavailable is recorded as such, because a broken cluster is when
//! the checks are used.

use crate::health::RegionCounts;
use yadkv_admin_api::backup::BackupStatus;
use yadkv_admin_api::balance::Balance;
use yadkv_admin_api::certificate::Certificates;
use yadkv_admin_api::front::Front;
use yadkv_admin_api::gc::Gc;
use yadkv_admin_api::server::{Problems, System};
use yadkv_admin_api::store::StoreInfo;

pub struct Facts {
    pub cluster: Result<ClusterFacts, String>,
    pub servers: Vec<ServerFacts>,
}

/// The responses of PD's leader. One whose request has failed is `None` or empty.
#[derive(Clone, Default)]
pub struct ClusterFacts {
    pub stores: Vec<StoreInfo>,
    pub regions: RegionCounts,
    pub replicas: u64,
    pub balance: Option<Balance>,
    pub gc: Option<Gc>,
    pub backup: Option<BackupStatus>,
    pub fronts: Vec<Front>,
    /// The names of the paused schedulers.
    pub paused: Vec<String>,
    pub failed: Vec<FailedRequest>,
}

#[derive(Clone)]
pub struct ServerFacts {
    /// A name such as `store 4` or `pd 1`.
    pub name: String,
    pub is_store: bool,
    /// Its `/system`. If the server waits for something and responds with nothing but the reason, this is an error
    /// and `unready` is set.
    pub system: Result<System, String>,
    /// The reason for which it is not ready.
    pub unready: Option<String>,
    /// Its `/problems`, which are empty if that request has failed.
    pub problems: Problems,
    /// Its `/certificates`, unless that request has failed.
    pub certificates: Option<Certificates>,
    /// The least and the most by which its clock can be ahead of this machine's, in milliseconds.
    pub clock: Option<(i64, i64)>,
    /// The requests that have failed although it responds.
    pub failed: Vec<FailedRequest>,
}

/// A request without a usable response, so that a check knows nothing of its subject.
#[derive(Clone)]
pub struct FailedRequest {
    pub path: &'static str,
    pub reason: String,
}
