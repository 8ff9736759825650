//! Client statistics ([`Stats`]) and the [`Report`] that summarises a run.

use crate::Options;
use crate::cpu_time::CpuTime;
use crate::pace::Backlog;
use crate::write_timings::WriteTimings;
use hdrhistogram::Histogram;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Error kinds beyond this number are counted together.
const KINDS_MAX: usize = 16;
const OTHERS: &str = "others";

/// The results of one run. The field names are those of the `--json` output.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub target: String,
    pub workload: &'static str,
    pub clients: usize,
    /// The requested operations per second of an open loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// Successful operations per second in the measured interval.
    pub ops_per_s: f64,
    /// Records per second that those operations read or wrote.
    pub records_per_s: f64,
    /// Open-loop operations that were due but never started, because all clients were busy.
    pub not_begun: u64,
    /// The median latency. In all percentiles, an operation that never started counts with its wait
    /// until the end of the run.
    pub p50_us: u64,
    pub p95_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
    /// The number of failed operations.
    pub errors: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub errors_by_kind: BTreeMap<String, u64>,
    /// The load generator's CPU time per operation, if it could be read.
    pub client_us_per_op: Option<f64>,
    /// The servers' total CPU time per operation, if all their processes are known and could be read.
    pub server_us_per_op: Option<f64>,
    /// The write path's timings, for a write-only workload on a cluster whose metrics are
    /// reachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rounds: Option<WriteTimings>,
    /// The number of successful operations in each second.
    pub per_second: Vec<u64>,
}

/// The statistics of a group of clients.
pub struct Stats {
    /// The latencies of successful operations, in microseconds.
    latency: Histogram<u64>,
    errors: BTreeMap<String, u64>,
    time: Duration,
    /// The number of successful operations in each second.
    per_second: Vec<u64>,
    /// The number of records in those operations.
    records: u64,
    not_begun: u64,
}

impl Stats {
    /// Creates empty statistics for a measured interval of length `time`.
    pub fn new(time: Duration) -> Self {
        let latency =
            Histogram::new_with_bounds(1, 60_000_000, 3).expect("invariant: valid bounds");
        let seconds = time.as_secs_f64().ceil() as usize;
        Self {
            latency,
            errors: BTreeMap::new(),
            time,
            per_second: vec![0; seconds.max(1)],
            records: 0,
            not_begun: 0,
        }
    }

    /// Records the latency of a successful operation.
    pub fn record_latency(&mut self, after: Duration) {
        self.waited(after, 1);
    }

    /// Counts a response that arrived at offset `at` in the measured interval.
    pub fn record_response(&mut self, at: Duration, records: u64) {
        if at >= self.time {
            return;
        }
        if let Some(count) = self.per_second.get_mut(at.as_secs() as usize) {
            *count += 1;
            self.records += records;
        }
    }

    /// Counts a failed operation.
    pub fn failed(&mut self, kind: String) {
        self.error(kind, 1);
    }

    /// Records the operations that were scheduled from `from` onwards but never started.
    pub(crate) fn not_begun(&mut self, left: &Backlog, from: Instant) {
        for (waited, count) in left.waited(from) {
            self.not_begun += count;
            self.waited(waited, count);
        }
    }

    fn waited(&mut self, time: Duration, count: u64) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.latency.saturating_record_n(micros, count);
    }

    fn error(&mut self, kind: String, count: u64) {
        let known = self.errors.contains_key(&kind) || self.errors.len() < KINDS_MAX;
        let kind = if known { kind } else { OTHERS.into() };
        *self.errors.entry(kind).or_default() += count;
    }

    /// Adds the statistics of other clients.
    pub fn merge(&mut self, other: &Self) {
        self.latency
            .add(&other.latency)
            .expect("invariant: equal bounds");
        for (kind, count) in &other.errors {
            self.error(kind.clone(), *count);
        }
        for (sum, count) in self.per_second.iter_mut().zip(&other.per_second) {
            *sum += count;
        }
        self.records += other.records;
        self.not_begun += other.not_begun;
    }
}

impl Report {
    /// Summarises a run.
    pub(crate) fn new(target: &str, options: &Options, stats: &Stats, cpu: CpuTime) -> Self {
        let at = |quantile| stats.latency.value_at_quantile(quantile);
        let seconds = options.time.as_secs_f64();
        let answers = stats.per_second.iter().sum::<u64>() as f64;
        let micros = |seconds: f64| seconds * 1e6 / answers.max(1.0);
        Self {
            target: target.into(),
            workload: options.workload.name(),
            clients: options.clients,
            rate: options.rate,
            ops_per_s: answers / seconds,
            records_per_s: stats.records as f64 / seconds,
            not_begun: stats.not_begun,
            p50_us: at(0.5),
            p95_us: at(0.95),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: stats.latency.max(),
            errors: stats.errors.values().sum(),
            errors_by_kind: stats.errors.clone(),
            client_us_per_op: cpu.client.map(micros),
            server_us_per_op: cpu.servers.map(micros),
            rounds: None,
            per_second: stats.per_second.clone(),
        }
    }
}

/// Formats a report's CPU time per operation. An unknown one is a dash.
pub fn cpu_text(micros: Option<f64>) -> String {
    micros.map_or("–".into(), |micros| format!("{micros:.1}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_of_errors_are_counted_and_bounded() {
        let second = Duration::from_secs(1);
        let (mut one, mut other) = (Stats::new(second), Stats::new(second));
        for number in 0..100 {
            one.failed(format!("kind {number}"));
        }
        other.failed("kind 3".into());
        other.record_response(Duration::ZERO, 7);
        other.record_response(second, 7);
        one.merge(&other);
        assert_eq!(one.errors["kind 3"], 2);
        assert_eq!(one.errors[OTHERS], 100 - KINDS_MAX as u64);
        assert_eq!((one.per_second, one.records), (vec![1], 7));
    }
}
