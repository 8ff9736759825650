//! The etcd fronts that have reported to PD's leader.

use crate::access::Refusal;
use serde::{Deserialize, Serialize};

/// The response of `GET /pd/api/v1/fronts`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Fronts {
    pub fronts: Vec<Front>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Front {
    pub keyspace: String,
    pub url: String,
    pub version: String,
    /// One of `leader`, `follower`, `no leader`, `cut off` from the leader, and `silent`.
    pub state: String,
    /// Why writes through it fail, if it knows.
    pub obstacle: Option<String>,
    /// The age of its report, from which the figures are.
    pub report_age_s: u64,
    pub revision: i64,
    pub keys: u64,
    pub watchers: u64,
    pub index_bytes: u64,
    pub value_bytes: u64,
    /// The larger of its shares of `etcd.memory` and `etcd.storage`.
    pub used: f64,
    /// True if it runs with `--insecure`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_insecure: bool,
    /// The callers that it has last refused, or would refuse under enforcement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<Refusal>,
    /// See [`crate::server::Problems::held_back`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_back: Vec<String>,
}

impl Front {
    pub const LEADER: &str = "leader";
    pub const FOLLOWER: &str = "follower";
    pub const NO_LEADER: &str = "no leader";
    pub const CUT_OFF: &str = "cut off";
    pub const SILENT: &str = "silent";
    /// The share above which the console and the doctor warn, as the alert does.
    pub const USED_MAX: f64 = 0.8;

    pub fn serves(&self) -> bool {
        [Self::LEADER, Self::FOLLOWER].contains(&self.state.as_str())
    }
}
