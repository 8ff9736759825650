//! The keyspaces below `/pd/api/v2/keyspaces`, and their quotas.

use crate::Verbatim;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response of `GET /pd/api/v2/keyspaces`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Keyspaces {
    pub keyspaces: Vec<Verbatim<Keyspace>>,
    /// Empty on the last page.
    pub next_page_token: String,
}

/// The response of the routes that get, create or change one keyspace.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Keyspace {
    pub id: u32,
    pub name: String,
    /// `ENABLED`, `DISABLED`, `ARCHIVED` or `TOMBSTONE`.
    pub state: String,
    /// A time in Unix seconds.
    pub created_at: i64,
    pub state_changed_at: i64,
}

/// The response of `DELETE /pd/api/v2/keyspaces/NAME`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DeletedKeyspace {
    pub id: u32,
    pub name: String,
}

/// The body of `POST /pd/api/v2/keyspaces`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CreateBody {
    pub name: String,
    /// pd-ctl always sends this. It must be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<BTreeMap<String, String>>,
}

/// The body of `PUT /pd/api/v2/keyspaces/NAME/state`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct StateBody {
    pub state: String,
}

/// The response of `GET /quotas`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Quotas {
    pub quotas: Vec<Verbatim<Quota>>,
}

/// A keyspace's limits, each of which is `None` if there is none, and its usage.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Quota {
    pub keyspace: Option<String>,
    /// The limit in bytes.
    pub storage: Option<u64>,
    pub storage_used: Option<u64>,
    /// The limit in request units per second.
    pub rate: Option<u64>,
    pub rate_wanted: Option<u64>,
}

/// The body of `PUT /quotas/KEYSPACE`. 0 removes a limit, and `None` leaves it unchanged.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaBody {
    pub storage: Option<u64>,
    pub rate: Option<u64>,
}
