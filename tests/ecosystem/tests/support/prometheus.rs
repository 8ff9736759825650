//! Runs a real Prometheus server against a test cluster, so that `monitoring.rs` can evaluate
//! dashboards and alert rules.
//!
//! If Prometheus is not installed, the test fails with installation instructions.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use yadkv_test_kit::http::page;
use yadkv_test_kit::{Cluster, eventually, free_addresses, tools};

/// The startup timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A Prometheus process, which is killed on drop.
#[derive(Debug)]
pub(crate) struct Prometheus {
    address: String,
    child: Child,
    folder: TempDir,
}

impl Prometheus {
    /// Starts Prometheus. Once a second it scrapes all servers and the addresses `front` and `clients`, and
    /// evaluates `rules`.
    pub(crate) fn start(cluster: &Cluster, front: &str, clients: &str, rules: &Path) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let pds: Vec<_> = cluster.pds.iter().map(|pd| pd.address()).collect();
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
             rule_files: [{rules:?}]\n\
             scrape_configs:\n\
             - {{ job_name: yadkv-pd, static_configs: [ {{ targets: {pds:?} }} ] }}\n\
             - {{ job_name: yadkv-store, static_configs: [ {{ targets: {:?} }} ] }}\n\
             - {{ job_name: yadkv-front, metric_relabel_configs: [ {{ target_label: job, replacement: yadkv-etcd }} ], static_configs: [ {{ targets: [{front:?}] }} ] }}\n\
             - {{ job_name: application, static_configs: [ {{ targets: [{clients:?}] }} ] }}\n",
            cluster.status,
        );
        let path = folder.path().join("prometheus.yml");
        std::fs::write(&path, config).expect("a file");
        let address = free_addresses(1).remove(0);
        let log = File::create(folder.path().join("log")).expect("a file");
        let child = tools::command("prometheus")
            .arg(format!("--config.file={}", path.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                folder.path().join("data").display()
            ))
            .arg(format!("--web.listen-address={address}"))
            .arg("--log.level=warn")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("Prometheus starts");
        let started = Self {
            address,
            child,
            folder,
        };
        eventually("Prometheus is ready", TIMEOUT, || {
            let ready = page(&started.address, "/-/ready").ok()?;
            (ready.0 == 200).then_some(())
        });
        started
    }

    /// Runs an instant query and returns one value per series.
    pub(crate) fn query(&self, query: &str) -> Result<Vec<Value>, String> {
        let query = utf8_percent_encode(query, NON_ALPHANUMERIC);
        let mut response = self.ask(&format!("/api/v1/query?query={query}"))?;
        match response["result"].take() {
            Value::Array(series) => Ok(series),
            other => Err(format!("no series: {other}")),
        }
    }

    /// Returns the loaded rules with their evaluation state.
    pub(crate) fn rules(&self) -> Result<Vec<Value>, String> {
        let response = self.ask("/api/v1/rules")?;
        let groups = response["groups"].as_array().into_iter().flatten();
        let rules = groups.flat_map(|group| group["rules"].as_array().into_iter().flatten());
        Ok(rules.cloned().collect())
    }

    fn ask(&self, path: &str) -> Result<Value, String> {
        let (code, body) = page(&self.address, path).map_err(|error| error.to_string())?;
        let mut response: Value =
            serde_json::from_str(&body).map_err(|error| format!("{code}: {error}: {body}"))?;
        if response["status"] == "success" {
            Ok(response["data"].take())
        } else {
            Err(format!("{code}: {}", response["error"]))
        }
    }

    /// Returns the warnings and errors that Prometheus has logged.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- prometheus\n{}", self.log());
        }
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
