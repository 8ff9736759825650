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

use super::plots;
use super::running::{Cluster, Running, TargetName, presplit_setting};
use super::{measure, print};
use crate::failure::{CliResult, Context};
use crate::output::print_line;
use std::fs;
use std::path::Path;
use std::time::Duration;
use yadkv_benches::machine::{Machine, Versions};
use yadkv_benches::results::{Results, Row};
use yadkv_benches::workload::{Shape, Workload};
use yadkv_benches::{Keys, Options};

use TargetName::{Echo, EchoStream, Etcd, Floor, Redis, TikvClient, TikvClientNull, Yadkv};

const TARGETS: [TargetName; 8] = [
    EchoStream,
    Echo,
    Floor,
    Redis,
    Etcd,
    TikvClientNull,
    TikvClient,
    Yadkv,
];
pub(super) const REGIONS: u32 = 8;
const WARM_UP: Duration = Duration::from_secs(1);
/// The client counts in the plot of throughput by clients.
pub(super) const CLIENTS: [usize; 6] = [1, 4, 16, 64, 256, 1024];
/// The region counts in the plot of throughput by regions.
const REGION_COUNTS: [u32; 4] = [1, 8, 64, 500];
pub(super) const MANY_CLIENTS: [usize; 2] = [256, 2048];
/// The open-loop rate in operations per second. Every target can sustain it.
const OPEN_RATE: f64 = 5000.0;
/// Enough records for four times the 256 MiB of memory of a playground store.
const LARGE_RECORDS: u64 = 1_000_000;

/// A workload and the targets that run it.
struct Case {
    workload: Workload,
    clients: usize,
    batch: u32,
    targets: &'static [TargetName],
}

impl Case {
    const fn new(workload: Workload, clients: usize, targets: &'static [TargetName]) -> Self {
        Self {
            workload,
            clients,
            batch: 128,
            targets,
        }
    }

    fn name(&self, label: &str) -> String {
        let what = match self.workload {
            Workload::BatchPut | Workload::BatchGet | Workload::Scan => {
                format!("{} of {}", self.workload.name(), self.batch)
            }
            workload => workload.name().to_owned(),
        };
        let clients = self.clients;
        let (many, comma) = (
            if clients == 1 { "" } else { "s" },
            if label.is_empty() { "" } else { "; " },
        );
        format!("{what}, {clients} client{many}{comma}{label}")
    }
}

const STORES: &[TargetName] = &[Etcd, Yadkv];

/// Cases that share a record shape and one start of each target.
struct Group {
    /// The suffix of the case names, or empty for the default shape.
    label: &'static str,
    /// Overrides the number of distinct keys.
    records: Option<u64>,
    /// Overrides the value size.
    value_bytes: Option<usize>,
    keys: Keys,
    /// The rate of an open loop.
    rate: Option<f64>,
    cases: Vec<Case>,
}

impl Group {
    fn usual(cases: Vec<Case>) -> Self {
        Self {
            label: "",
            records: None,
            value_bytes: None,
            keys: Keys::Uniform,
            rate: None,
            cases,
        }
    }

    fn other(label: &'static str, cases: Vec<Case>) -> Self {
        Self {
            label,
            ..Self::usual(cases)
        }
    }
}

/// Returns the groups that run with `REGIONS` regions.
fn groups() -> Vec<Group> {
    let points = vec![
        Case::new(Workload::Put, 256, &TARGETS),
        Case::new(
            Workload::Get,
            256,
            &[
                EchoStream,
                Echo,
                Redis,
                Etcd,
                TikvClientNull,
                TikvClient,
                Yadkv,
            ],
        ),
    ];
    let batches = vec![
        Case::new(Workload::BatchPut, 16, &[Floor, Redis, Etcd, Yadkv]),
        Case::new(Workload::BatchGet, 16, &[Redis, Etcd, Yadkv]),
    ];
    let scans = vec![Case {
        batch: 100,
        ..Case::new(Workload::Scan, 64, &[Etcd, TikvClient, Yadkv])
    }];
    let mut curve = Vec::new();
    for clients in CLIENTS.into_iter().filter(|clients| *clients != 256) {
        let targets: &[TargetName] = match clients {
            1 => &[EchoStream, Redis, Etcd, Yadkv],
            _ => STORES,
        };
        curve.push(Case::new(Workload::Put, clients, targets));
        curve.push(Case::new(Workload::Get, clients, targets));
    }
    use Workload::{A, B, C, D, E, F};
    let ycsb = [A, B, C, D, E, F].map(|workload| Case::new(workload, 64, STORES));
    let usual = [points, batches, scans, curve, ycsb.into()].map(Group::usual);
    usual.into_iter().chain(others()).collect()
}

/// Returns the groups that vary the rate, value size, key distribution or data size.
fn others() -> [Group; 6] {
    let both = |clients| {
        let loads = [Workload::Put, Workload::Get];
        loads.map(|load| Case::new(load, clients, STORES)).into()
    };
    let puts = || vec![Case::new(Workload::Put, 256, STORES)];
    let large = vec![
        Case::new(Workload::Get, 256, &[Yadkv]),
        Case::new(Workload::A, 256, &[Yadkv]),
    ];
    [
        Group {
            rate: Some(OPEN_RATE),
            ..Group::other("5,000 begin a second", both(256))
        },
        Group {
            value_bytes: Some(16),
            ..Group::other("values of 16 bytes", both(256))
        },
        Group {
            value_bytes: Some(1 << 20),
            records: Some(200),
            ..Group::other("values of 1 MiB", both(4))
        },
        Group {
            keys: Keys::Sequential,
            ..Group::other("keys one after another", puts())
        },
        Group {
            keys: Keys::Zipfian,
            ..Group::other("few hot keys", puts())
        },
        Group {
            records: Some(LARGE_RECORDS),
            ..Group::other("1,000,000 records, more than memory holds", large)
        },
    ]
}

struct Suite<'a> {
    options: Options,
    set: &'a [String],
    results: Results,
}

pub(super) async fn run(options: Options, set: &[String], folder: &Path) -> CliResult {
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
        let cluster = Cluster::Playground {
            set: &set,
            tls: false,
        };
        let running = Running::start(target, &cluster, shape.value_bytes).await?;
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
