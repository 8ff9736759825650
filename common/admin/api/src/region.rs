//! The regions as PD knows them from their leaders' heartbeats.

use crate::Verbatim;
use serde::{Deserialize, Serialize};

/// The response of `GET /regions`, and of the routes that select regions.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Regions<R = Region> {
    pub count: usize,
    pub regions: Vec<R>,
}

/// The response of `GET /region/id/ID`. A value that no heartbeat has supplied yet is `None`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Region {
    pub id: u64,
    /// A hexadecimal routing key, or `?` if PD has redacted it. An infinite boundary is empty.
    pub start_key: String,
    pub end_key: String,
    pub epoch: Verbatim<Epoch>,
    pub peers: Vec<Peer>,
    /// The number of voters that the region's placement rule asks for, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    pub leader: Option<Peer>,
    pub term: Option<u64>,
    pub reported_seconds_ago: Option<f64>,
    /// The size in MiB, as TiKV reports it.
    pub approximate_size: Option<u64>,
    pub approximate_bytes: Option<u64>,
    pub approximate_keys: Option<u64>,
    pub down_peers: Vec<DownPeer>,
    pub pending_peers: Vec<Peer>,
    /// The load in gets per second.
    pub load: Option<u64>,
    pub read_load: Option<u64>,

    // The following fields count the traffic of one minute.
    pub read_bytes: Option<u64>,
    pub read_keys: Option<u64>,
    pub written_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Epoch {
    pub conf_ver: u64,
    pub version: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Peer {
    pub id: u64,
    pub store_id: u64,
    /// The name of a `metapb.PeerRole`.
    pub role_name: String,
    pub is_learner: bool,
}

impl Peer {
    /// Returns whether the peer is a voter, or will be one after the current membership change.
    pub fn is_voter(&self) -> bool {
        matches!(self.role_name.as_str(), "Voter" | "IncomingVoter")
    }
}

/// A peer that does not respond to its leader.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DownPeer {
    pub peer: Option<Peer>,
    pub down_seconds: u64,
}
