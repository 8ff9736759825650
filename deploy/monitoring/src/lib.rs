//! Generates the Grafana dashboards, the Prometheus alert rules and the metrics reference.
//!
//! `cargo run -p yadkv-monitoring` writes the files into `deploy/` and `docs/`. The tests check
//! that they are current, that every query uses existing metrics, and that every alert has a
//! runbook.

pub mod catalogue;
pub mod dashboards;
pub mod expression;
pub mod grafana;
pub mod page;
pub mod rules;

use std::path::{Path, PathBuf};

/// A failure to generate the files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Two metrics have one name, or one is malformed.
    #[error("metrics: {0}")]
    Metrics(#[from] yadkv_metrics::Error),
    #[error("dashboard: {0}")]
    Json(#[from] serde_json::Error),
    #[error("rules: {0}")]
    Yaml(#[from] serde_saphyr::ser::Error),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedFile {
    /// The path from the repository root.
    pub path: String,
    pub text: String,
}

/// Generates the content of every file.
pub fn files() -> Result<Vec<GeneratedFile>, Error> {
    let mut files = vec![
        GeneratedFile {
            path: page::PATH.into(),
            text: page::text(&catalogue::components()?),
        },
        GeneratedFile {
            path: rules::PATH.into(),
            text: rules::text(&rules::groups())?,
        },
    ];
    for dashboard in dashboards::all() {
        files.push(GeneratedFile {
            path: format!("{}/{}.json", dashboards::FOLDER, dashboard.uid),
            text: dashboard.text()?,
        });
    }
    Ok(files)
}

/// Returns the repository root.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_path_buf()
}
