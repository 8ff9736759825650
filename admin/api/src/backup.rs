//! The status of the cluster's backups, since 0.3.

use serde::{Deserialize, Serialize};

/// The response of `GET /backup`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct BackupStatus {
    /// The age of the newest backup.
    pub age_s: Option<u64>,
    pub overdue: bool,
    /// The jobs that have left a key range fenced.
    pub stalled_jobs: Vec<u64>,
    /// The time by which the slowest continuous backup is behind.
    pub lag_s: Option<u64>,
    pub lagging: bool,
    pub recent_gaps: usize,
    pub windows: Vec<Window>,
}

/// A period to which a destination can restore, or the gap between two of them.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Window {
    pub destination: String,
    /// `restorable` or `gap`.
    pub state: String,
    /// The start in Unix seconds.
    pub from: u64,
    pub to: u64,
    pub keyspaces: Vec<String>,
    /// The number of keyspaces that the list omits.
    pub more_keyspaces: u32,
    /// Whether the window has the API V1 key space.
    pub v1: bool,
}
