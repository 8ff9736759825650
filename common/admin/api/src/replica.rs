//! The state of a replica, on its store's status port.

use crate::Verbatim;
use crate::region::Epoch;
use serde::{Deserialize, Serialize};

/// The response of `GET /regions?from=ID&limit=N`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Replicas {
    pub store_id: u64,
    pub count: usize,
    pub regions: Vec<Replica>,
    /// The `from` of the next page, if there may be one.
    pub next: Option<u64>,
}

/// The response of `GET /regions/ID`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Replica {
    pub region_id: u64,
    /// `normal`, `merging`, or `moving` for a replica that is applying a snapshot or being destroyed.
    pub state: String,
    /// `None` while the state is `moving`.
    #[serde(flatten)]
    pub raft: Option<RaftState>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct RaftState {
    pub peer_id: u64,
    /// The Raft role, such as `Leader` or `Follower`.
    pub role: String,
    pub term: u64,
    pub leader_peer_id: Option<u64>,
    pub epoch: Epoch,
    pub commit_index: u64,
    pub applied_index: u64,
    pub first_index: u64,
    pub last_index: u64,
    /// The target region of a merge.
    pub merging_into: Option<u64>,
    /// Whether the replica hibernates.
    pub rests: bool,
    /// Whether the replica has a corrupt file or has halted.
    pub is_corrupt: bool,
    pub queued_writes: usize,
    pub queued_bytes: usize,
    pub proposed_entries: usize,
    pub waiting_reads: usize,
    pub parked_requests: usize,
    pub approximate_bytes: Option<u64>,
    pub approximate_keys: Option<u64>,
    /// Empty unless the replica leads.
    pub followers: Vec<Follower>,
}

impl RaftState {
    pub fn is_leader(&self) -> bool {
        self.role == "Leader"
    }

    /// Returns the leader with the highest term, which ignores a deposed leader that has not stepped down yet.
    pub fn leader_among<'a>(replicas: impl IntoIterator<Item = &'a Replica>) -> Option<&'a Self> {
        let states = replicas
            .into_iter()
            .filter_map(|replica| replica.raft.as_ref());
        states
            .filter(|state| state.is_leader())
            .max_by_key(|state| state.term)
    }
}

/// The leader's replication progress for a peer.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Follower {
    pub id: u64,
    pub store_id: u64,
    pub matched_index: u64,
    /// The number of entries by which the peer is behind.
    pub lag: u64,
    /// `probe`, `stream` or `snapshot`.
    pub replication: String,
    /// The time since the peer's last message.
    pub silence_seconds: f64,
    pub snapshot: Option<Verbatim<SnapshotTransfer>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SnapshotTransfer {
    /// The time since the snapshot was requested.
    pub seconds: f64,
    /// `None` while the snapshot waits for a slot or for its result.
    pub sent_bytes: Option<u64>,
    pub approximate_bytes: Option<u64>,
}
