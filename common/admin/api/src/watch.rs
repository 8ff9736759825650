//! The watches of a store, on its status port.
//!
//! Keys are routing keys in escaped ASCII. A caller that is not an admin gets `?` instead.

use serde::{Deserialize, Serialize};

/// The response of `GET /watches`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Watches {
    pub store_id: u64,
    pub watches: Vec<Watch>,
    pub recorded: Vec<RecordedRegion>,
}

/// A watch. `GET /activity` has the same with hexadecimal keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Watch {
    pub id: String,
    pub transactional: bool,
    pub start: String,
    pub end: String,
    /// The number of key ranges that this store serves for the watch.
    pub ranges: usize,
    /// The number of those that are not live yet.
    pub catching_up: usize,
    pub queued_bytes: usize,
    pub lag_s: f64,
    /// The cause of the lag.
    pub blocked_by: Option<String>,
}

/// A region that records its history.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RecordedRegion {
    pub region_id: u64,
    pub start: String,
    pub end: String,
}
