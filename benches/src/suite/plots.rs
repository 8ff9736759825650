//! SVG plots of the benchmark suite's results. Only cases with the default record shape and a
//! closed loop are plotted.

use super::cases::{CLIENTS, MANY_CLIENTS, REGIONS};
use super::plot::{self, Axes, Line, X};
use super::results::{Results, Row};
use std::path::Path;
use yadkv_cli::{CliResult, Context};
use yadkv_load::report::Report;

/// File names of the plots, without the extension.
pub(super) const NAMES: [&str; 4] = ["clients", "latency", "regions", "time"];
const PERCENTILES: [&str; 5] = ["p50", "p95", "p99", "p99.9", "max"];
/// The plotted pairs of target and workload.
const CURVES: [(&str, &str); 4] = [
    ("yadkv", "get"),
    ("yadkv", "put"),
    ("etcd", "get"),
    ("etcd", "put"),
];
const REDIS_CURVES: [(&str, &str); 2] = [("redis", "get"), ("redis", "put")];

/// Writes all plots into `folder`.
pub(super) fn write(folder: &Path, results: &Results) -> CliResult {
    let write_plot = |name: &str, axes, lines: &[Line]| {
        plot::lines(&folder.join(format!("{name}.svg")), axes, lines).context("plot")
    };
    let rate = "operations per second";
    let axes = Axes {
        title: "Throughput by number of clients",
        x: X::Log("clients"),
        y: rate,
    };
    write_plot(NAMES[0], axes, &over_clients(results))?;
    let axes = Axes {
        title: "Latency percentiles, 256 clients",
        x: X::Names(&PERCENTILES),
        y: "microseconds",
    };
    write_plot(NAMES[1], axes, &latencies(results))?;
    let axes = Axes {
        title: "Put throughput by number of regions",
        x: X::Log("regions"),
        y: rate,
    };
    write_plot(NAMES[2], axes, &over_regions(results))?;
    let seconds: Vec<_> = (1..=results.seconds)
        .map(|second| format!("{second}"))
        .collect();
    let seconds: Vec<&str> = seconds.iter().map(String::as_str).collect();
    let axes = Axes {
        title: "Throughput over time, 256 clients",
        x: X::Names(&seconds),
        y: rate,
    };
    write_plot(NAMES[3], axes, &over_time(results))
}

/// Returns the rows of one target and workload. For a cluster, only rows with `REGIONS` regions
/// count.
fn rows<'a>(results: &'a Results, target: &str, workload: &str) -> impl Iterator<Item = &'a Row> {
    results.rows.iter().filter(move |row| {
        let named = row.report.target == target && row.report.workload == workload;
        named && row.usual && (row.regions == 0 || row.regions == REGIONS)
    })
}

fn over_clients(results: &Results) -> Vec<Line> {
    let mut lines = Vec::new();
    for (target, workload) in CURVES {
        let all = rows(results, target, workload).map(|row| &row.report);
        let mut points: Vec<_> = all
            .filter(|report| CLIENTS.contains(&report.clients))
            .map(|report| (report.clients as f64, report.ops_per_s))
            .collect();
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        lines.push(Line {
            name: format!("{target}, {workload}"),
            points,
        });
    }
    lines
}

/// Returns one line per target and workload, from the runs with 256 clients.
fn of_256_clients(results: &Results, points: impl Fn(&Report) -> Vec<f64>) -> Vec<Line> {
    let line = |(target, workload): (&str, &str)| {
        let report = rows(results, target, workload).find(|row| row.report.clients == 256)?;
        let points = points(&report.report).into_iter().enumerate();
        Some(Line {
            name: format!("{target}, {workload}"),
            points: points.map(|(at, value)| (at as f64, value)).collect(),
        })
    };
    CURVES
        .into_iter()
        .chain(REDIS_CURVES)
        .filter_map(line)
        .collect()
}

fn latencies(results: &Results) -> Vec<Line> {
    of_256_clients(results, |report| {
        let all = [
            report.p50_us,
            report.p95_us,
            report.p99_us,
            report.p999_us,
            report.max_us,
        ];
        all.map(|us| us as f64).into()
    })
}

fn over_time(results: &Results) -> Vec<Line> {
    of_256_clients(results, |report| {
        report
            .per_second
            .iter()
            .map(|count| *count as f64)
            .collect()
    })
}

fn over_regions(results: &Results) -> Vec<Line> {
    let line = |clients: usize| {
        let rows = results.rows.iter().filter(|row| {
            let report = &row.report;
            let put = report.target == "yadkv" && report.workload == "put";
            put && row.usual && report.clients == clients
        });
        let mut points: Vec<_> = rows
            .map(|row| (f64::from(row.regions), row.report.ops_per_s))
            .collect();
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        Line {
            name: format!("{clients} clients"),
            points,
        }
    };
    MANY_CLIENTS.map(line).into()
}
