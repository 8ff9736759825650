//! The status of the cluster's backups.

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
    /// Absent while no key range is fenced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fences: Vec<Fence>,
    /// The schedules whose last job has failed or is waiting for its destination. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_schedules: Vec<FailingSchedule>,
    /// The number of fenced key spaces that the newest backup leaves out. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_key_spaces: Option<u32>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FailingSchedule {
    pub name: String,
    pub job: u64,
}

impl FailingSchedule {
    pub fn describe(&self) -> String {
        format!(
            "job {} of backup schedule {} is failing",
            self.job, self.name
        )
    }
}

/// The key ranges that one job has closed to clients, or all that are closed without a job.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Fence {
    pub job: Option<u64>,
    /// The owner of the job, unless that is an admin.
    pub principal: Option<String>,
    /// The keyspaces in which the ranges start. It is empty for the API V1 key space.
    pub keyspaces: Vec<String>,
    pub ranges: Vec<FencedRange>,
}

/// A range of region boundaries, in hexadecimal.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FencedRange {
    pub start_key: String,
    pub end_key: String,
}

impl Fence {
    /// Says where the fenced keys lie.
    pub fn keys(&self) -> String {
        if self.keyspaces.is_empty() {
            return "keys of the API V1 key space".to_owned();
        }
        format!("keys of keyspace {}", self.keyspaces.join(", "))
    }

    /// Says who has fenced what.
    pub fn describe(&self) -> String {
        let keys = self.keys();
        match (self.job, &self.principal) {
            (None, _) => format!("{keys} are fenced without a job"),
            (Some(id), None) => format!("job {id} fences {keys}"),
            (Some(id), Some(principal)) => format!("job {id} of {principal:?} fences {keys}"),
        }
    }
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
