//! Renders the results of `yadkv bench --suite` as Markdown. Ratios compare targets within one run.

use super::machine::{Machine, Versions};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use yadkv_load::report::{Report, cpu_text};

/// The baseline target for ratios.
const BASE: &str = "etcd";

/// The results of a whole suite.
#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) machine: Machine,
    pub(super) programs: Versions,
    /// The measured time per case.
    pub(super) seconds: u64,
    /// The number of distinct keys, unless a case overrides it.
    pub(super) records: u64,
    /// The value size, unless a case overrides it.
    pub(super) value_bytes: usize,
    /// The measurements in execution order.
    pub(super) rows: Vec<Row>,
}

/// One measurement.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    /// The name of the case. Ratios compare rows of the same case.
    pub(super) case: String,
    /// True if the case uses the default records and a closed loop.
    pub(super) usual: bool,
    /// The number of regions, or 0 if the target is not a yadkv cluster.
    pub(super) regions: u32,
    pub(super) report: Report,
}

impl Results {
    /// Renders a Markdown document that links to plots in the same directory.
    pub(super) fn document(&self, plots: &[&str]) -> String {
        let mut text = String::from("# Results of the last full run\n\n");
        let _ = writeln!(
            text,
            "`yadkv bench --suite`, {} s per case after 1 s of warm-up. Unless noted otherwise, \
             there are {} records of {} bytes, which fit in memory, and keys are uniform. \
             Workloads a to f are YCSB's, with its key distributions. Machine: {}. Versions: {}.\n\n\
             Every write is synced to disk before it is acknowledged. Redis is one unreplicated \
             server. floor performs only the storage writes of three replicas, in the client's \
             process, without network or consensus. tikv-client is the upstream Rust client on \
             yadkv, and tikv-client-null is that client on no-op stores. etcd clients connect to \
             the leader. A scan's range holds 1.5 times its limit. The echo service responds to a \
             read with one value's worth of bytes. Open-loop latency is measured from the \
             scheduled start.\n",
            self.seconds, self.records, self.value_bytes, self.machine, self.programs
        );
        text.push_str(&self.table());
        for plot in plots {
            let _ = writeln!(text, "\n![{plot}]({plot}.svg)");
        }
        text
    }

    /// Renders a Markdown table, grouped by case.
    pub(super) fn table(&self) -> String {
        let mut text = format!(
            "| workload | target | regions | ops/s | × {BASE} | p50 µs | p99 µs | p99.9 µs | CPU µs/op: client, servers | errors |\n\
             |---|---|---|---|---|---|---|---|---|---|\n"
        );
        let mut cases: BTreeMap<usize, Vec<&Row>> = BTreeMap::new();
        for row in &self.rows {
            let first = self.rows.iter().position(|other| other.case == row.case);
            cases
                .entry(first.unwrap_or_default())
                .or_default()
                .push(row);
        }
        for rows in cases.values() {
            let base = rows.iter().find(|row| row.report.target == BASE);
            for row in rows {
                let _ = writeln!(text, "{}", line(row, base.copied()));
            }
        }
        text
    }
}

fn line(row: &Row, base: Option<&Row>) -> String {
    let report = &row.report;
    let ratio = base.map_or_else(String::new, |base| {
        format!("{:.2}", report.ops_per_s / base.report.ops_per_s)
    });
    let regions = match row.regions {
        0 => String::new(),
        regions => regions.to_string(),
    };
    format!(
        "| {} | {} | {regions} | {:.0} | {ratio} | {} | {} | {} | {}, {} | {} |",
        row.case,
        report.target,
        report.ops_per_s,
        report.p50_us,
        report.p99_us,
        report.p999_us,
        cpu_text(report.client_us_per_op),
        cpu_text(report.server_us_per_op),
        report.errors,
    )
}
