//! The stores as PD knows them. Sizes are in bytes.

use crate::Verbatim;
use crate::balance::StuckRegion;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The response of `GET /stores`. TiKV's client library gets another form of each store.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Stores<S = StoreInfo> {
    pub count: usize,
    pub stores: Vec<S>,
}

/// The response of `GET /store/ID`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct StoreInfo {
    pub store: Store,
    pub status: StoreStatus,
}

/// What a store has registered, and its state.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Store {
    pub id: u64,
    pub address: String,
    /// Empty if the store has no status port.
    pub status_address: String,
    pub version: String,
    /// TiKV's number for the state: 0 is Up, 1 Offline and 2 Tombstone.
    pub state: i32,
    pub state_name: StoreState,
    pub labels: Vec<Verbatim<Label>>,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum StoreState {
    #[default]
    Up,
    Disconnected,
    Down,
    Draining,
    Offline,
    Tombstone,
    /// A state that this release does not know.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for StoreState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// A location label.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Label {
    pub key: String,
    pub value: String,
}

/// What PD derives from heartbeats. A value that the store has not reported yet is `None`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct StoreStatus {
    pub capacity: Option<u64>,
    pub available: Option<u64>,
    pub used_size: Option<u64>,
    /// The number of replicas by PD's region map.
    pub region_count: usize,
    /// The number of replicas by the store's own heartbeat.
    pub peer_count: Option<u64>,
    pub leader_count: usize,
    pub sending_snap_count: Option<u64>,
    pub receiving_snap_count: Option<u64>,
    pub applying_snap_count: Option<u64>,
    pub is_busy: Option<bool>,
    pub is_apply_busy: Option<bool>,
    /// The bytes written in the last `interval_seconds`.
    pub bytes_written: Option<u64>,
    pub keys_written: Option<u64>,
    pub interval_seconds: Option<u64>,
    /// The start of the process, in Unix seconds.
    pub start_time: Option<u64>,
    pub heartbeat_known: bool,
    /// The time since the last heartbeat.
    pub silence_seconds: f64,
    /// The ratio of the store's leaders to its fair share.
    pub leader_share: Option<f64>,
    pub data_share: Option<f64>,
    /// The load in gets per second.
    pub load: Option<u64>,
    pub load_share: Option<f64>,
    pub leaving: Option<Verbatim<DrainProgress>>,
    pub is_slow: bool,
    pub is_hung: bool,
    /// `start_time` in the format of RFC 3339.
    pub start_ts: Option<String>,
    pub last_heartbeat_ts: Option<String>,
    /// A duration such as `30m0s`.
    pub uptime: Option<String>,
    pub leader_weight: f64,
    pub region_weight: f64,
    pub evicts_leaders: bool,
}

/// The progress of a store that is being emptied.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DrainProgress {
    /// The time since the drain began.
    pub seconds: f64,
    /// The number of replicas that are left.
    pub regions: usize,
    /// The size of those replicas.
    pub bytes: u64,
    pub bytes_a_second: u64,
    /// `None` until there is progress.
    pub seconds_left: Option<f64>,
    /// The regions that cannot be moved.
    pub stuck: Vec<StuckRegion>,
}
