//! How far compaction has come, on which the speed of cold scans depends more than on anything else.

use crate::scrape;
use serde::Serialize;

/// The means over all stores at one time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Level0 {
    /// The files of all column families.
    pub files: f64,
    /// The running compactions of any level.
    pub compactions: f64,
}

impl Level0 {
    /// Reads the metrics of all stores. Returns `None` for another system's.
    pub fn of(pages: &str) -> Option<Self> {
        let mean = |series| {
            let values = Vec::from_iter(scrape::values(pages, series));
            (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
        };
        Some(Self {
            files: mean("yadkv_store_engine_level0_files ")?,
            compactions: mean("yadkv_store_engine_jobs{kind=\"compaction\"} ")?,
        })
    }
}
