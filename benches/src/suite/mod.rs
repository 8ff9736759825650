//! `yadkv bench --suite`: runs every workload against every target that supports it, then writes a
//! report, JSON results and plots.
//!
//! Cases are grouped by record shape. For each group, each target in turn is started fresh,
//! preloaded once, given the same cases in the same order, and stopped. Compared results are
//! therefore close in time, and no target carries data over from another group. That matters
//! because etcd keeps every revision until it is compacted, and a target that has written more has
//! more compaction to do.
//!
//! The suite takes about 15 minutes at 6 s per case. A case that fails ends the run.

mod cases;
mod machine;
mod plot;
mod plots;
mod results;

use crate::target;
use cases::{Case, Group, MANY_CLIENTS, REGION_COUNTS, REGIONS, TARGETS, groups};
use machine::{Machine, Versions};
use results::{Results, Row};
use std::fs;
use std::path::Path;
use std::time::Duration;
use yadkv_cli::bench::{Cluster, TargetName, measure, presplit_setting, print};
use yadkv_cli::{CliResult, Context, print_line};
use yadkv_load::Options;
use yadkv_load::workload::{Shape, Workload};

use TargetName::{TikvClient, Yadkv};

const WARM_UP: Duration = Duration::from_secs(1);

struct Suite<'a> {
    options: Options,
    set: &'a [String],
    /// The binary of the playground's servers.
    yadkv: &'a Path,
    results: Results,
}

pub(crate) async fn run(
    options: Options,
    set: &[String],
    yadkv: &Path,
    folder: &Path,
) -> CliResult {
    fs::create_dir_all(folder).context(folder.display())?;
    let results = Results {
        machine: Machine::this(),
        programs: Versions::here(),
        seconds: options.time.as_secs(),
        records: options.shape.records,
        value_bytes: options.shape.value_bytes,
        rows: Vec::new(),
    };
    let mut suite = Suite {
        options,
        set,
        yadkv,
        results,
    };
    for group in groups() {
        for target in TARGETS {
            let cases = group.cases.iter();
            let cases = cases.filter(|case| case.targets.contains(&target));
            suite
                .run_cases(target, REGIONS, &group, cases.collect())
                .await?;
        }
    }
    let many = MANY_CLIENTS.map(|clients| Case::new(Workload::Put, clients, &[Yadkv]));
    let many = Group::usual(many.into());
    for regions in REGION_COUNTS {
        // The first group has already measured this combination.
        let known = |case: &&Case| regions == REGIONS && case.clients == 256;
        let cases = many.cases.iter().filter(|case| !known(case));
        suite
            .run_cases(Yadkv, regions, &many, cases.collect())
            .await?;
    }
    let table = suite.results.table();
    print_line(format_args!("\n{table}"))?;
    write(folder, &suite.results)
}

impl Suite<'_> {
    /// Starts a target, runs `cases` against it and stops it.
    async fn run_cases(
        &mut self,
        target: TargetName,
        regions: u32,
        group: &Group,
        cases: Vec<&Case>,
    ) -> CliResult {
        if cases.is_empty() {
            return Ok(());
        }
        let usual = self.options.shape;
        let shape = Shape {
            records: group.records.unwrap_or(usual.records),
            value_bytes: group.value_bytes.unwrap_or(usual.value_bytes),
            keys: group.keys,
            ..usual
        };
        let set: Vec<_> =
            std::iter::once(presplit_setting(b'r', regions, group.keys, shape.records))
                .chain(self.set.iter().cloned())
                .collect();
        let cluster = Cluster::playground(set, self.yadkv);
        let running = target::start(target, &cluster, shape.value_bytes).await?;
        let mut preload = true;
        for case in cases {
            let options = Options {
                workload: case.workload,
                shape: Shape {
                    batch: case.batch,
                    ..shape
                },
                clients: case.clients,
                rate: group.rate,
                preload,
                warm_up: WARM_UP,
                ..self.options
            };
            preload &= !case.workload.reads();
            let report = measure(&running, options).await?;
            print(&report, false)?;
            let is_cluster = matches!(target, Yadkv | TikvClient);
            self.results.rows.push(Row {
                case: case.name(group.label),
                usual: group.label.is_empty(),
                regions: if is_cluster { regions } else { 0 },
                report,
            });
        }
        running.stop().await;
        Ok(())
    }
}

fn write(folder: &Path, results: &Results) -> CliResult {
    let save = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).context(path.display())
    };
    save("RESULTS.md", results.document(&plots::NAMES))?;
    let json = serde_json::to_string_pretty(results).context("results")?;
    save("results.json", json)?;
    plots::write(folder, results)
}
