//! The cluster's balance, and the reasons for a region's placement.

use serde::{Deserialize, Serialize};

/// The response of `GET /balance`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Balance {
    /// 0.04 means that the stores are 4 % from their fair shares.
    pub leaders_deviation: Option<f64>,
    pub data_deviation: Option<f64>,
    pub load_deviation: Option<f64>,
    /// The number of regions that cannot be repaired.
    pub stuck_count: usize,
    /// The first of those regions.
    pub stuck: Vec<StuckRegion>,
    /// Present while replicas move or wait to move.
    pub rebalance: Option<Rebalance>,
}

/// The progress of the replicas that move for balance or repair, in the term of PD's leader.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Rebalance {
    pub seconds: f64,
    pub replicas_moved: u64,
    pub bytes_moved: u64,
    /// An estimate, as are the next two.
    pub replicas_left: u64,
    pub bytes_left: u64,
    pub seconds_left: Option<f64>,
    /// The time since a replica last arrived.
    pub idle_seconds: f64,
    pub has_stopped: bool,
    /// What it waits for.
    pub obstacle: Option<String>,
}

/// The response of `GET /store/ID/dry-run` and `POST /rules/NAME/dry-run`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct DryRun {
    /// The number of replicas that would be copied, and their size.
    pub replicas: u64,
    pub bytes: u64,
    /// The number of those whose size is unknown, and counts as the mean.
    pub unmeasured_replicas: u64,
    /// The number of replicas that would be deleted, including those that move.
    pub removed_replicas: u64,
    pub receivers: Vec<Receiver>,
    /// The number of regions that could not be placed as the command demands.
    pub blocked_count: u64,
    /// The first of those regions.
    pub blocked: Vec<StuckRegion>,
}

/// What one store would receive.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Receiver {
    pub store_id: u64,
    pub replicas: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct StuckRegion {
    pub region_id: u64,
    pub reason: String,
}

/// The response of `GET /region/id/ID/why`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Why {
    pub region_id: u64,
    /// The reason for the region's running operator.
    pub running: Option<String>,
    pub placed: Option<Placed>,
    /// The name of the region's placement rule.
    pub rule: Option<String>,
    /// The reason why the region cannot be repaired.
    pub stuck: Option<String>,
    pub approximate_bytes: Option<u64>,
    /// The leader's load in gets per second.
    pub load: u64,
    /// The time for which no split key has been found for a hot region.
    pub whole_seconds: Option<f64>,
    /// The neighbour into which a small region is about to merge.
    pub merges_into: Option<u64>,
    /// The reason why a small region does not merge.
    pub merge_barred: Option<String>,
    pub moves: Vec<Move>,
}

/// The region's last successful operator in the term of PD's leader.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Placed {
    pub reason: String,
    pub seconds_ago: f64,
}

/// A possible move. PD makes it if it `pays` and is not `barred`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Move {
    pub kind: MoveKind,
    /// What the move balances: `data`, `leaders` or `load`.
    pub purpose: Option<String>,
    /// The colder region that makes the opposite move at the same time.
    pub exchanged_region_id: Option<u64>,
    pub from_store_id: u64,
    pub to_store_id: u64,
    /// The benefit, in units of imbalance.
    pub gain: Option<f64>,
    /// The cost, in the same units.
    pub price: Option<f64>,
    pub pays: Option<bool>,
    /// The reason why the move is rejected.
    pub barred: Option<String>,
    /// The number of leaders or bytes that the target would have to lose first.
    pub lacks: Option<u64>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveKind {
    TransferLeader,
    TransferPeer,
    /// A kind that this release does not know.
    #[serde(untagged)]
    Other(String),
}
