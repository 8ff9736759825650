//! The routes that every server has at its root: PD on its client port, and a store on its status port.

use crate::Verbatim;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response of `GET /system`. Sizes are in bytes, and a value that cannot be read is `None`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct System {
    pub version: String,
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    pub cores: usize,
    /// The memory of the machine or the cgroup.
    pub memory_bytes: u64,
    /// The setting `store.memory` or `pd.memory`.
    pub memory_setting: u64,
    pub open_files: Option<u64>,
    /// `None` if there is no limit.
    pub open_files_max: Option<u64>,
    /// The type of the data directory's file system, such as `ext4`.
    pub file_system: Option<String>,
    pub capacity: Option<u64>,
    pub available: Option<u64>,
}

/// The response of `GET /problems`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Problems {
    /// True on a PD leader that no store has confirmed. The other fields but the last concern stores.
    pub is_unconfirmed: bool,
    pub corrupt_files: Vec<String>,
    /// The regions whose last consistency check on this store has found replicas that differ.
    pub differing_regions: Vec<u64>,
    /// The stores that share a region with this one, and whose heartbeats have stopped arriving.
    pub silent_stores: Vec<u64>,
    pub lacks_pd: bool,
    /// True while the store refuses writes for lack of space on its disk or in its Raft log.
    pub is_disk_full: bool,
    pub is_disk_stalled: bool,
    /// A sentence about each of the clients that it has held back most often in the last minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_back: Vec<String>,
}

/// The response of `GET /config` with all settings, and of `PUT /config` with the changed ones.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Settings {
    pub settings: Vec<Verbatim<Setting>>,
    /// A sentence that says how long a change lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lasts: Option<String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Setting {
    /// `section.field`.
    pub name: String,
    pub value: Value,
    /// True if the setting can be changed without a restart.
    pub online: bool,
    /// The value at startup, if it differs.
    pub start: Option<Value>,
}

/// The body of `PUT /log`, and the response of that route and of `GET /log`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FilterBody {
    /// A filter in the syntax of `YADKV_LOG`.
    pub filter: String,
}
