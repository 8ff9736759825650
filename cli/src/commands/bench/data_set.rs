//! `yadkv bench --data-set`: runs the phases of [`yadkv_load::data_set`] and prints them.

use super::target::Running;
use crate::error::{CliResult, Context};
use crate::output::{notice, print_line};
use anyhow::anyhow;
use bytesize::ByteSize;
use clap::ValueEnum;
use std::time::Duration;
use yadkv_load::Options;
use yadkv_load::data_set::{DataSet, KEY_BYTES, Level0, Phase};
use yadkv_load::report::Report;
use yadkv_load::workload::Workload;

/// The default memory of the playground's stores.
pub(super) const STORE_MEMORY: &str = "store.memory=512MiB";
const HEADER: &str = "| phase | ops/s | p99 | longest stall | errors | bytes written per byte | disk per live byte | its peak | peak memory | level 0 files |\n\
    |---|---:|---:|---:|---:|---:|---:|---:|---:|---:|";

/// The values of `--phases`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum PhaseName {
    /// Write every record.
    Load,
    /// Run YCSB A.
    A,
    /// Run YCSB B.
    B,
    /// Run YCSB C.
    C,
    /// Run YCSB E.
    E,
    /// Read batches of 100 uniformly chosen records.
    BatchGet,
    /// Run YCSB C while one more client scans all records.
    CBesideScan,
}

impl PhaseName {
    /// Returns the workload that a target must support.
    fn workload(self) -> Workload {
        match self {
            Self::Load => Workload::Put,
            Self::A => Workload::A,
            Self::B => Workload::B,
            Self::C => Workload::C,
            Self::E => Workload::E,
            Self::BatchGet => Workload::BatchGet,
            Self::CBesideScan => Workload::Scan,
        }
    }
}

/// Parses the value of `--data-set`.
pub(super) fn size(given: &str) -> Result<ByteSize, String> {
    let allowed = ByteSize::mib(2)..=ByteSize::tib(64);
    let size = given.parse().ok().filter(|size| allowed.contains(size));
    size.ok_or_else(|| "use a size from 2MiB to 64TiB, such as 8GiB".into())
}

/// Runs the phases in order. `overwrite` is the idle time of the optional last phase.
pub(super) async fn run(
    running: &Running,
    mut options: Options,
    size: ByteSize,
    phases: &[PhaseName],
    overwrite: Option<Duration>,
    json: bool,
) -> CliResult {
    options.shape.records = size.as_u64() / (KEY_BYTES + options.shape.value_bytes as u64);
    let data_set = DataSet::new(running.target.clone(), options, running.local_stores());
    let print = async |phase: Result<Phase, yadkv_load::Error>| {
        let mut phase = phase.context("benchmark")?;
        phase.level0 = running.metrics().await.and_then(|pages| Level0::of(&pages));
        if json {
            print_line(serde_json::to_string(&phase).context("report")?)?;
        } else {
            print_line(row(&phase))?;
        }
        check_errors(&phase.report, phases.contains(&PhaseName::Load))
    };
    if !json {
        print_line(HEADER)?;
    }
    for phase in phases {
        let workload = phase.workload();
        if running.target.supports(workload) {
            print(match phase {
                PhaseName::Load => data_set.fill("load", Duration::ZERO).await,
                PhaseName::CBesideScan => data_set.run_beside_scan("c-beside-scan").await,
                _ => data_set.run(workload).await,
            })
            .await?;
        } else {
            let target = running.target.name();
            notice!(
                "yadkv: {target} does not support workload {}, which is left out",
                workload.name()
            );
        }
    }
    match overwrite {
        Some(idle) => print(data_set.fill("overwrite", idle).await).await,
        None => Ok(()),
    }
}

/// Explains the errors of a phase. In a run without a load, they usually mean that its figures are of other data.
fn check_errors(report: &Report, has_load: bool) -> CliResult {
    if report.errors == 0 {
        return Ok(());
    }
    let errors = format!("phase {} had errors{}", report.workload, kinds(report));
    if has_load {
        notice!("yadkv: {errors}");
        return Ok(());
    }
    Err(anyhow!(
        "{errors}. If records are missing, run the load phase with the same --data-set, --value-size and --target"
    ))
}

/// Lists the kinds of a report's errors in parentheses, if it has any.
pub(super) fn kinds(report: &Report) -> String {
    let kinds = report.errors_by_kind.iter();
    let kinds: Vec<_> = kinds
        .map(|(kind, count)| format!("{count} × {kind}"))
        .collect();
    if kinds.is_empty() {
        String::new()
    } else {
        format!(" ({})", kinds.join(", "))
    }
}

fn row(
    Phase {
        report,
        usage,
        level0,
    }: &Phase,
) -> String {
    let usage = usage.as_ref();
    let ratio = |ratio: Option<f64>| ratio.map_or("–".into(), |ratio| format!("{ratio:.2}"));
    format!(
        "| {} | {:.0} | {:.1} ms | {} ms | {} | {} | {} | {} | {} | {} |",
        report.workload,
        report.ops_per_s,
        report.p99_us as f64 / 1000.0,
        report.max_us / 1000,
        report.errors,
        ratio(usage.and_then(|usage| usage.written_per_byte)),
        ratio(usage.map(|usage| usage.disk_per_live_byte)),
        ratio(usage.map(|usage| usage.peak_disk_per_live_byte)),
        usage.map_or("–".into(), |usage| format!(
            "{} MiB",
            usage.peak_memory_bytes >> 20
        )),
        level0.map_or("–".into(), |level0| format!("{:.0}", level0.files)),
    )
}
