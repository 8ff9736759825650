//! The load history behind the console's heat map.
//!
//! Once a minute, every member samples the leader's `GET /pd/api/v1/map/latest`, which returns
//! `{time, marks: [[start_key, reads, writes]]}`. The history therefore survives a failover. It
//! holds [`SAMPLES_MAX`] samples of [`BUCKETS_MAX`] buckets with truncated keys, about 10 MiB.
//!
//! With `pd.redact` the endpoint returns no keys, so a member has only the samples that it took as
//! leader.

use super::cells::{Cell, cells, parse_hex};
use super::{Http, error_response};
use crate::clock;
use axum::Json;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use yadkv_placement_core::Overview;
use yadkv_proto::key::KeyRange;

/// Six hours of samples.
const SAMPLES_MAX: usize = 360;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
const BUCKETS_MAX: usize = 512;
const KEY_BYTES_MAX: usize = 64;
const LATEST_PATH: &str = "/pd/api/v1/map/latest";

/// The start key, reads and writes of adjacent regions, per second.
type Bucket = (Bytes, u64, u64);

#[derive(Clone, Debug)]
struct Sample {
    /// Seconds since the Unix epoch.
    time: u64,
    buckets: Vec<Bucket>,
}

/// The JSON form of a sample.
#[derive(Deserialize, Serialize)]
struct SampleJson {
    time: u64,
    marks: Vec<(String, u64, u64)>,
}

/// The samples, oldest first.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<VecDeque<Sample>>>);

fn range(start: &Bytes, end: Option<&Bytes>) -> KeyRange {
    KeyRange::new(start.clone(), end.cloned().unwrap_or_default())
}

impl Sample {
    fn of(overview: &Overview) -> Self {
        let bucket = |cell: &Cell<'_>| {
            let start = cell.start();
            let start = Bytes::copy_from_slice(&start[..start.len().min(KEY_BYTES_MAX)]);
            (start, cell.reads(), cell.writes())
        };
        let cells = cells(&overview.regions, (&[], &[]), BUCKETS_MAX);
        Self {
            time: clock::now().wall_ms / 1000,
            buckets: cells.iter().map(bucket).collect(),
        }
    }

    /// Returns the reads and writes of each range. A bucket that covers several is divided equally.
    fn spread(&self, ranges: &[KeyRange]) -> (Vec<u64>, Vec<u64>) {
        let mut reads = vec![0; ranges.len()];
        let mut writes = vec![0; ranges.len()];
        for (at, (start, read, written)) in self.buckets.iter().enumerate() {
            let bucket = range(start, self.buckets.get(at + 1).map(|(next, ..)| next));
            let is_before = |cell: &KeyRange| !cell.end.is_empty() && cell.end <= bucket.start;
            let first = ranges.partition_point(is_before);
            let begins = |cell: &KeyRange| bucket.end.is_empty() || cell.start < bucket.end;
            let last = ranges.partition_point(begins).max(first);
            let count = (last - first).max(1) as u64;
            for cell in first..last {
                reads[cell] += read / count;
                writes[cell] += written / count;
            }
        }
        (reads, writes)
    }
}

impl History {
    fn add(&self, sample: Sample) {
        let mut samples = self.0.lock();
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the load of the cells in each sample.
    pub(super) fn show(&self, cells: &[Cell<'_>]) -> Value {
        let ranges: Vec<_> = cells
            .iter()
            .map(|cell| range(cell.start(), Some(cell.end())))
            .collect();
        let samples = self.0.lock().clone();
        let (reads, writes): (Vec<_>, Vec<_>) =
            samples.iter().map(|sample| sample.spread(&ranges)).unzip();
        let all = |of: fn(&Bucket) -> u64| -> Vec<u64> {
            let sum = |sample: &Sample| sample.buckets.iter().map(of).sum();
            samples.iter().map(sum).collect()
        };
        json!({
            "times": samples.iter().map(|sample| sample.time).collect::<Vec<_>>(),
            "reads": reads,
            "writes": writes,
            "all_reads": all(|bucket| bucket.1),
            "all_writes": all(|bucket| bucket.2),
        })
    }
}

/// Serves the current sample to other members.
pub(super) async fn latest(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.render_cached(&headers, &uri, |overview| {
        let sample = Sample::of(overview);
        let hidden = keys.is_redacted();
        let buckets = sample.buckets.iter().filter(|_| !hidden);
        json!(SampleJson {
            time: sample.time,
            marks: buckets
                .map(|(start, reads, writes)| (keys.show(start), *reads, *writes))
                .collect(),
        })
    })
    .await
}

/// Takes a sample every minute until the server stops.
pub(crate) async fn watch(http: Http, stop: CancellationToken) {
    // Give the regions time to report before the first sample.
    let mut delay = SAMPLE_INTERVAL / 4;
    loop {
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = stop.cancelled() => return,
        }
        if let Some(sample) = take_sample(&http).await {
            http.history.add(sample);
        }
        delay = SAMPLE_INTERVAL;
    }
}

async fn take_sample(http: &Http) -> Option<Sample> {
    if let Ok(snapshot) = http.snapshot().await {
        return Some(Sample::of(&snapshot.overview));
    }
    let request = (Method::GET, Uri::from_static(LATEST_PATH), Bytes::new());
    let here = || async {
        let snapshot = http.snapshot().await?;
        Ok(
            Json(json!({ "time": Sample::of(&snapshot.overview).time, "marks": [] }))
                .into_response(),
        )
    };
    let no_headers = HeaderMap::new();
    let response = http.serve_or_forward(&no_headers, request, here).await;
    let response = response.unwrap_or_else(|error| error_response(&error));
    let body = response.into_body().collect().await.ok()?.to_bytes();
    let parsed: SampleJson = serde_json::from_slice(&body).ok()?;
    let bucket = |(start, reads, writes): (String, u64, u64)| {
        Some((parse_hex(&start)?.into(), reads, writes))
    };
    let buckets: Option<Vec<Bucket>> = parsed.marks.into_iter().map(bucket).collect();
    Some(Sample {
        time: parsed.time,
        buckets: buckets.filter(|buckets| !buckets.is_empty())?,
    })
}

#[cfg(test)]
mod tests {
    use super::super::cells::tests::regions;
    use super::*;

    #[test]
    fn history_follows_key_ranges_across_splits() {
        let history = History::default();
        history.add(Sample {
            time: 60,
            buckets: vec![
                ("".into(), 100, 10),
                ("d".into(), 40, 0),
                ("h".into(), 7, 1),
            ],
        });
        let regions = regions(&["b", "d", "f"]);
        let entry = history.show(&cells(&regions, (&[], &[]), 9));
        assert_eq!(entry["times"], json!([60]));
        assert_eq!(entry["reads"], json!([[50, 50, 20, 20 + 7]]));
        assert_eq!(entry["writes"], json!([[5, 5, 0, 1]]));
        let part = history.show(&cells(&regions, (b"d", b"e"), 9));
        assert_eq!(part["reads"], json!([[40]]));
        assert_eq!(
            (&part["all_reads"], &part["all_writes"]),
            (&json!([147]), &json!([11]))
        );
    }

    #[test]
    fn old_samples_are_evicted() {
        let history = History::default();
        for time in 0..=SAMPLES_MAX as u64 {
            history.add(Sample {
                time,
                buckets: Vec::new(),
            });
        }
        let samples = history.0.lock();
        assert_eq!((samples.len(), samples[0].time), (SAMPLES_MAX, 1));
    }
}
