//! The most contended keys of a store, on its status port.

use serde::{Deserialize, Serialize};

/// The response of `GET /contention`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Contention {
    pub store_id: u64,
    /// The time that the counts cover.
    pub window_s: f64,
    /// The keys with the most events first.
    pub keys: Vec<ContendedKey>,
}

/// A transactional key for which requests have competed. The counts are lower bounds.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ContendedKey {
    /// The key with its keyspace prefix, in escaped ASCII. It is `null` for a caller that is not an admin.
    pub key: Option<String>,
    pub region_id: u64,
    /// Writes that have lost against a newer commit.
    pub conflicts: u64,
    /// Reads and writes that have found another transaction's lock.
    pub locked: u64,
    /// Commands that have queued behind another write of the key.
    pub queued: u64,
}
