//! The slow requests and the hottest keys in a store's `GET /activity`, which PD collects under the same name.

use crate::key::UserKey;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of PD's `GET /activity` that the command line reads.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Activity {
    pub stores: Vec<StoreActivity>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct StoreActivity {
    pub store_id: u64,
    /// The reason why PD has no report of the store.
    pub error: Option<String>,
    /// The newest first.
    #[serde(default)]
    pub slow: Vec<SlowRequest>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SlowRequest {
    /// The time since its response.
    pub seconds_ago: f64,
    pub call: String,
    pub region_id: u64,
    pub seconds: f64,
    /// The kind of its region error.
    pub error: Option<String>,
    /// Its first key, or the start of its range.
    pub key: Option<UserKey>,
    /// The client's address and certificate name, or `None` for the store itself.
    pub client: Option<String>,
    /// The `trace_id` of its context, in hexadecimal.
    pub trace_id: Option<String>,
    /// The stage in which it has spent the most time.
    pub cause: Option<String>,
    /// The seconds in each stage, which add up to `seconds`.
    #[serde(default)]
    pub stages: BTreeMap<String, f64>,
}

impl SlowRequest {
    /// Lists the stages that took at least a millisecond, longest first, such as `fsync 702 ms, queue 3 ms`.
    pub fn describe_stages(&self) -> String {
        let mut stages = Vec::from_iter(self.stages.iter().filter(|(_, time)| **time >= 0.001));
        stages.sort_by(|left, right| right.1.total_cmp(left.1));
        let described = stages
            .iter()
            .map(|(name, time)| format!("{name} {:.0} ms", 1000.0 * **time));
        Vec::from_iter(described).join(", ")
    }
}

/// A key with many requests. The rates are per second, and estimated from a sample of the last 10 to 20 s.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct HotKey {
    pub key: UserKey,
    pub region_id: u64,
    pub reads: f64,
    pub writes: f64,
}
