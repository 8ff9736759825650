//! The load history behind the console's heat map.
//!
//! Once a minute, every member samples the leader's `GET /pd/api/v1/map/latest`, which returns
//! `{time, marks: [[start_key, reads, writes]]}`. The history therefore survives a failover. It
//! holds [`LOOKS_MAX`] samples of [`MARKS_MAX`] buckets with truncated keys, about 10 MiB.
//!
//! With `pd.redact` the endpoint returns no keys, so a member has only the samples that it took as
//! leader.

use super::cells::{Cell, bytes, cells};
use super::{Http, refused};
use crate::clock;
use axum::Json;
use axum::extract::State;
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
const LOOKS_MAX: usize = 360;
const PACE: Duration = Duration::from_secs(60);
const MARKS_MAX: usize = 512;
const KEY_BYTES_MAX: usize = 64;
const PAGE: &str = "/pd/api/v1/map/latest";

/// The start key, reads and writes of adjacent regions, in get-equivalents per second.
type Mark = (Bytes, u64, u64);

#[derive(Clone, Debug)]
struct Look {
    /// Seconds since the Unix epoch.
    time: u64,
    marks: Vec<Mark>,
}

/// The JSON form of a sample.
#[derive(Deserialize, Serialize)]
struct Told {
    time: u64,
    marks: Vec<(String, u64, u64)>,
}

/// The samples, oldest first.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<VecDeque<Look>>>);

fn range(start: &Bytes, end: Option<&Bytes>) -> KeyRange {
    KeyRange::new(start.clone(), end.cloned().unwrap_or_default())
}

impl Look {
    fn of(overview: &Overview) -> Self {
        let mark = |cell: &Cell<'_>| {
            let start = cell.start();
            let start = Bytes::copy_from_slice(&start[..start.len().min(KEY_BYTES_MAX)]);
            (start, cell.reads(), cell.writes())
        };
        let cells = cells(&overview.regions, (&[], &[]), MARKS_MAX);
        Self {
            time: clock::now().wall_ms / 1000,
            marks: cells.iter().map(mark).collect(),
        }
    }

    /// Returns the reads and writes of each range. A bucket that covers several is divided equally.
    fn spread(&self, ranges: &[KeyRange]) -> (Vec<u64>, Vec<u64>) {
        let (mut reads, mut writes) = (vec![0; ranges.len()], vec![0; ranges.len()]);
        for (at, (start, read, written)) in self.marks.iter().enumerate() {
            let mark = range(start, self.marks.get(at + 1).map(|(next, ..)| next));
            let is_before = |cell: &KeyRange| !cell.end.is_empty() && cell.end <= mark.start;
            let first = ranges.partition_point(is_before);
            let begins = |cell: &KeyRange| mark.end.is_empty() || cell.start < mark.end;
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
    fn add(&self, look: Look) {
        let mut looks = self.0.lock();
        if looks.len() >= LOOKS_MAX {
            looks.pop_front();
        }
        looks.push_back(look);
    }

    /// Returns the load of the cells in each sample.
    pub(super) fn show(&self, cells: &[Cell<'_>]) -> Value {
        let ranges: Vec<_> = cells
            .iter()
            .map(|cell| range(cell.start(), Some(cell.end())))
            .collect();
        let looks = self.0.lock().clone();
        let (reads, writes): (Vec<_>, Vec<_>) =
            looks.iter().map(|look| look.spread(&ranges)).unzip();
        let all = |of: fn(&Mark) -> u64| -> Vec<u64> {
            let sum = |look: &Look| look.marks.iter().map(of).sum();
            looks.iter().map(sum).collect()
        };
        json!({
            "times": looks.iter().map(|look| look.time).collect::<Vec<_>>(),
            "reads": reads,
            "writes": writes,
            "all_reads": all(|mark| mark.1),
            "all_writes": all(|mark| mark.2),
        })
    }
}

/// Serves the current sample to other members.
pub(super) async fn latest(State(http): State<Http>, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.show_recent(&headers, &uri, |overview| {
        let look = Look::of(overview);
        let hidden = keys.hides();
        let marks = look.marks.iter().filter(|_| !hidden);
        json!(Told {
            time: look.time,
            marks: marks
                .map(|(start, reads, writes)| (keys.show(start), *reads, *writes))
                .collect(),
        })
    })
    .await
}

/// Takes a sample every minute until the server stops.
pub(crate) async fn watch(http: Http, stop: CancellationToken) {
    // Give the regions time to report before the first sample.
    let mut pause = PACE / 4;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stop.cancelled() => return,
        }
        if let Some(look) = look(&http).await {
            http.history.add(look);
        }
        pause = PACE;
    }
}

async fn look(http: &Http) -> Option<Look> {
    if let Ok(overview) = http.recent().await {
        return Some(Look::of(&overview));
    }
    let request = (Method::GET, Uri::from_static(PAGE), Bytes::new());
    let here = || async {
        let overview = http.recent().await?;
        Ok(Json(json!({ "time": Look::of(&overview).time, "marks": [] })).into_response())
    };
    let nobody = HeaderMap::new();
    let answer = http.at_the_leader(&nobody, request, here).await;
    let answer = answer.unwrap_or_else(|refusal| refused(&refusal));
    let body = answer.into_body().collect().await.ok()?.to_bytes();
    let told: Told = serde_json::from_slice(&body).ok()?;
    let mark =
        |(start, reads, writes): (String, u64, u64)| Some((bytes(&start)?.into(), reads, writes));
    let marks: Option<Vec<Mark>> = told.marks.into_iter().map(mark).collect();
    Some(Look {
        time: told.time,
        marks: marks.filter(|marks| !marks.is_empty())?,
    })
}

#[cfg(test)]
mod tests {
    use super::super::cells::tests::regions;
    use super::*;

    #[test]
    fn what_was_done_lies_where_it_was_done_whatever_is_cut_later() {
        let history = History::default();
        history.add(Look {
            time: 60,
            marks: vec![
                ("".into(), 100, 10),
                ("d".into(), 40, 0),
                ("h".into(), 7, 1),
            ],
        });
        let regions = regions(&["b", "d", "f"]);
        let shown = history.show(&cells(&regions, (&[], &[]), 9));
        assert_eq!(shown["times"], json!([60]));
        assert_eq!(shown["reads"], json!([[50, 50, 20, 20 + 7]]));
        assert_eq!(shown["writes"], json!([[5, 5, 0, 1]]));
        let part = history.show(&cells(&regions, (b"d", b"e"), 9));
        assert_eq!(part["reads"], json!([[40]]));
        assert_eq!(
            (&part["all_reads"], &part["all_writes"]),
            (&json!([147]), &json!([11]))
        );
    }

    #[test]
    fn old_looks_go() {
        let history = History::default();
        for time in 0..=LOOKS_MAX as u64 {
            history.add(Look {
                time,
                marks: Vec::new(),
            });
        }
        let looks = history.0.lock();
        assert_eq!((looks.len(), looks[0].time), (LOOKS_MAX, 1));
    }
}
