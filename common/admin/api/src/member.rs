//! PD's members, and the facts of the whole cluster.

use serde::{Deserialize, Serialize};

/// The response of `GET /members`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Members {
    pub header: Header,
    pub members: Vec<Member>,
    pub leader: Option<Member>,
    /// The same as `leader`, for TiKV's tools.
    pub etcd_leader: Option<Member>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Header {
    pub cluster_id: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Member {
    pub name: String,
    pub member_id: u64,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    /// Returns the URL of the member's HTTP API.
    pub fn client_url(&self) -> Option<&str> {
        self.client_urls.first().map(String::as_str)
    }
}

/// The response of `GET /v1-owner`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct V1Owner {
    /// The calls that may use the API V1 key space, in words.
    pub owner: String,
}

/// The response of `GET /config/replicate`, with TiKV's names and types.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Replication {
    /// The target number of voters per region.
    pub max_replicas: u32,
    /// The names of the location labels, separated by commas.
    pub location_labels: String,
    /// The word `true`.
    pub enable_placement_rules: String,
}
