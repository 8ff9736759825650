//! The consistency check, which verifies that the replicas of a region hold the same data.
//!
//! The leader proposes a check entry, periodically or on request. Each replica takes an engine
//! snapshot at that index, hashes it in the background ([`digest`]) and sends the result to the
//! leader ([`compare`]). Values that have expired by the region clock are skipped, because replicas
//! drop them at different times.
//!
//! A check repairs nothing and cannot tell which replica is right. Its [`report`] lists the
//! replicas that agree, and those that failed or timed out.

pub mod compare;
pub mod digest;
pub mod report;

use digest::{Digest, Scope};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use yadkv_engine::Snapshot;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;

/// A replica's data, descriptor and region clock at the index of a check entry.
#[derive(Clone)]
pub struct CheckSnapshot {
    pub region: Region,
    pub index: Index,
    pub clock_ms: u64,
    /// The peer that compares the digests.
    pub asked_by: PeerId,
    snapshot: Arc<Mutex<Box<dyn Snapshot + Send>>>,
}

impl CheckSnapshot {
    pub fn new(
        region: Region,
        index: Index,
        clock_ms: u64,
        asked_by: PeerId,
        snapshot: Box<dyn Snapshot + Send>,
    ) -> Self {
        Self {
            region,
            index,
            clock_ms,
            asked_by,
            snapshot: Arc::new(Mutex::new(snapshot)),
        }
    }

    pub fn digest(&self, task: &DigestTask) -> yadkv_engine::Result<Vec<Digest>> {
        let snapshot = self.snapshot.lock().unwrap_or_else(PoisonError::into_inner);
        let range = KeyRange::of(&self.region);
        match &task.scope {
            None => digest::range_digests(&**snapshot, &range, self.clock_ms),
            Some(Scope {
                family,
                range: wanted,
            }) => {
                let scope = Scope {
                    family: *family,
                    range: wanted.intersect(&range),
                };
                digest::pair_digests(&**snapshot, &scope, self.clock_ms)
            }
        }
    }
}

impl PartialEq for CheckSnapshot {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.snapshot, &other.snapshot)
    }
}

impl fmt::Debug for CheckSnapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "CheckSnapshot({} at {})",
            self.region.id, self.index.0
        )
    }
}

/// A background task that hashes a snapshot. Completes with `TaskResult::Digested`.
#[derive(Clone, Debug)]
pub struct DigestTask {
    pub snapshot: CheckSnapshot,
    /// The range to hash pair by pair, or `None` for range digests of the whole region.
    pub scope: Option<Scope>,
}
