//! `yadkv bench --compare`: put and get throughput of yadkv, etcd and the echo service, with ratios
//! to etcd.
//!
//! Targets run one at a time under the same workload. Ratios use only results from the same run,
//! because a machine's speed varies between runs.

use crate::target;
use std::collections::BTreeMap;
use yadkv_cli::bench::{Cluster, TargetName, measure, print};
use yadkv_cli::{CliResult, print_line};
use yadkv_load::Options;
use yadkv_load::workload::Workload;

const TARGETS: [TargetName; 4] = [
    TargetName::EchoStream,
    TargetName::Echo,
    TargetName::Etcd,
    TargetName::Yadkv,
];

/// Benchmarks every target and prints a Markdown table, or one JSON object per line.
pub(crate) async fn run(options: Options, cluster: &Cluster, json: bool) -> CliResult {
    let mut rates = BTreeMap::new();
    for name in TARGETS {
        let running = target::start(name, cluster, options.shape.value_bytes).await?;
        for workload in [Workload::Put, Workload::Get] {
            let options = Options {
                workload,
                ..options
            };
            let report = measure(&running, options).await?;
            print(&report, json)?;
            rates.insert((workload.name(), report.target.clone()), report.ops_per_s);
        }
        running.stop().await;
    }
    if json {
        return Ok(());
    }
    print_line("\n| workload | target | ops/s | × etcd |\n|---|---|---|---|")?;
    for ((workload, target), rate) in &rates {
        let etcd = rates.get(&(*workload, "etcd".to_string()));
        let etcd = etcd.copied().unwrap_or(f64::NAN);
        print_line(format_args!(
            "| {workload} | {target} | {rate:.0} | {:.2} |",
            rate / etcd
        ))?;
    }
    Ok(())
}
