//! The status of MVCC garbage collection.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response of `GET /gc`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Gc {
    /// A timestamp, or 0 if there is no safe point yet.
    pub safe_point: u64,
    /// The age of the safe point.
    pub age_s: u64,
    /// The setting `gc.life`.
    pub life_s: f64,
    /// The timestamp below which all transactions have ended.
    pub resolved: u64,
    /// The hexadecimal key at which `resolved` is lowest, or `?` if PD has redacted it.
    pub slowest_key: String,
    pub held_by: Option<HeldBy>,
    pub barriers: Vec<Barrier>,
    pub garbage_rows: u64,
}

/// What holds the safe point back beyond `gc.life`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum HeldBy {
    /// Unfinished transactions, or regions without a leader.
    #[serde(rename = "transactions")]
    Transactions,
    #[serde(untagged)]
    Barrier { barrier: String },
    /// A cause that this release does not know.
    #[serde(untagged)]
    Other(Value),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Barrier {
    pub name: String,
    pub ts: u64,
    /// `None` if the barrier never expires.
    pub ttl_s: Option<i64>,
}
