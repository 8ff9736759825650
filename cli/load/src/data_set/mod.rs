//! The data set benchmark: loads more data than the stores have memory, and runs YCSB on it.
//!
//! The cluster starts with one region, so it splits, flushes and compacts as it would in use. The
//! benchmark sends only reads and writes. It measures disk and memory from outside, through
//! proc(5), and only for stores on this machine.

mod fill;
mod full_scan;
mod level0;
mod stores;

pub use level0::Level0;
pub use stores::LocalStore;

use crate::report::Report;
use crate::targets::Target;
use crate::workload::Workload;
use crate::{Error, Options, load};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use stores::{Counters, Stores};
use tokio::task::JoinSet;

/// The length of a record's key.
pub const KEY_BYTES: u64 = 20;

/// The results of one phase. The field names are those of the `--json` output.
#[derive(Clone, Debug, Serialize)]
pub struct Phase {
    #[serde(flatten)]
    pub report: Report,
    #[serde(flatten)]
    pub usage: Option<Usage>,
    /// The caller fills this in from the stores' metrics at the end of the phase.
    pub level0: Option<Level0>,
}

/// The resources that an average store has used.
#[derive(Clone, Debug, Serialize)]
pub struct Usage {
    /// Write amplification including the Raft log, in the phases that write every record.
    pub written_per_byte: Option<f64>,
    /// Space amplification including the Raft log, at the end of the phase.
    pub disk_per_live_byte: f64,
    /// Its highest value during the phase, which includes the output of running compactions.
    pub peak_disk_per_live_byte: f64,
    /// The highest resident set size of any store since its start.
    pub peak_memory_bytes: u64,
    /// The bytes that all stores have read from their disks per operation, including those of compactions.
    pub read_bytes_per_op: f64,
    /// CPU time per operation, by thread name.
    pub thread_us_per_op: BTreeMap<String, f64>,
}

/// A cluster that holds the data set.
pub struct DataSet {
    target: Arc<dyn Target>,
    options: Options,
    stores: Stores,
    /// Stops watching the stores on drop.
    _watch: JoinSet<()>,
}

impl DataSet {
    /// Prepares a run. Each of `stores` must get a replica of all data.
    pub fn new(target: Arc<dyn Target>, options: Options, stores: Vec<LocalStore>) -> Self {
        let stores = Stores::new(stores);
        let mut watch = JoinSet::new();
        watch.spawn(stores.clone().watch());
        Self {
            target,
            options,
            stores,
            _watch: watch,
        }
    }

    /// Writes every record once, in scattered key order. Resources are measured after the cluster
    /// has been `idle` for a while.
    pub async fn fill(&self, name: &'static str, idle: Duration) -> Result<Phase, Error> {
        let before = self.stores.counters();
        let mut report = fill::run(&self.target, self.options).await?;
        report.workload = name;
        tokio::time::sleep(idle).await;
        Ok(self.phase(report, &before, true))
    }

    /// Runs a workload on the loaded records.
    pub async fn run(&self, workload: Workload) -> Result<Phase, Error> {
        let options = Options {
            workload,
            preload: false,
            ..self.options
        };
        let before = self.stores.counters();
        let report = load::run(self.target.clone(), options).await?;
        Ok(self.phase(report, &before, false))
    }

    /// Runs YCSB C while one more client scans all records again and again. The report covers only the gets.
    pub async fn run_beside_scan(&self, name: &'static str) -> Result<Phase, Error> {
        let mut phase = tokio::select! {
            phase = self.run(Workload::C) => phase?,
            error = full_scan::repeat(&*self.target, self.options.shape) => return Err(error),
        };
        phase.report.workload = name;
        Ok(phase)
    }

    fn phase(&self, report: Report, before: &Counters, wrote_all: bool) -> Phase {
        let (shape, stores) = (self.options.shape, self.stores.count() as f64);
        let live_bytes = stores * (shape.records * (KEY_BYTES + shape.value_bytes as u64)) as f64;
        let operations = stores * report.per_second.iter().sum::<u64>().max(1) as f64;
        let used = self.stores.counters().since(before);
        let threads = used.thread_seconds.into_iter();
        let usage = (stores > 0.0).then(|| Usage {
            written_per_byte: wrote_all.then(|| used.written_bytes as f64 / live_bytes),
            disk_per_live_byte: self.stores.disk_bytes() as f64 / live_bytes,
            peak_disk_per_live_byte: self.stores.take_peak_disk_bytes() as f64 / live_bytes,
            peak_memory_bytes: self.stores.peak_memory_bytes(),
            read_bytes_per_op: stores * used.read_bytes as f64 / operations,
            thread_us_per_op: threads
                .map(|(name, seconds)| (name, seconds * 1e6 / operations))
                .collect(),
        });
        Phase {
            report,
            usage,
            level0: None,
        }
    }
}
