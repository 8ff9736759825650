//! The newest slow requests of a store.

use super::finished::Finished;
use super::key::{KeyView, detached};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use yadkv_access::store::FirstKey;
use yadkv_admin_api::activity::SlowRequest;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;
use yadkv_storage_core::request::stage::{Stage, StageTimes};

/// The latency from which a request counts as slow.
pub(super) const SLOW: Duration = Duration::from_millis(250);
/// The number of slow requests that are kept. The oldest is dropped.
const KEPT_MAX: usize = 100;
/// The length to which a trace id is truncated.
const TRACE_ID_BYTES_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Record {
    at: Moment,
    call: &'static str,
    region: RegionId,
    key: Option<FirstKey>,
    client: Option<String>,
    trace_id: Option<String>,
    times: StageTimes,
    error: Option<&'static str>,
}

/// The slow requests since the last log line.
#[derive(Debug)]
pub(super) struct Unlogged {
    pub(super) slowest: Arc<Record>,
    pub(super) others: u64,
}

#[derive(Debug, Default)]
struct Records {
    newest: VecDeque<Arc<Record>>,
    unlogged: Option<Unlogged>,
}

#[derive(Debug, Default)]
pub(super) struct SlowRequests {
    records: Mutex<Records>,
    has_unlogged: Notify,
}

impl SlowRequests {
    pub(super) fn add(&self, request: &Finished<'_>) {
        let trace_id = &request.trace_id[..request.trace_id.len().min(TRACE_ID_BYTES_MAX)];
        let record = Arc::new(Record {
            at: request.at,
            call: request.call,
            region: request.region,
            key: request.key.map(detached),
            client: request.client.describe(),
            trace_id: (!trace_id.is_empty()).then(|| hex::encode(trace_id)),
            times: request.times.clone(),
            error: request.error,
        });
        let mut records = self.records.lock();
        records.newest.truncate(KEPT_MAX - 1);
        records.newest.push_front(record.clone());
        if let Some(unlogged) = &mut records.unlogged {
            unlogged.others += 1;
            if record.times.total() > unlogged.slowest.times.total() {
                unlogged.slowest = record;
            }
        } else {
            records.unlogged = Some(Unlogged {
                slowest: record,
                others: 0,
            });
            self.has_unlogged.notify_one();
        }
    }

    pub(super) async fn next_unlogged(&self) -> Unlogged {
        loop {
            if let Some(unlogged) = self.records.lock().unlogged.take() {
                return unlogged;
            }
            self.has_unlogged.notified().await;
        }
    }

    pub(super) fn list(&self, view: KeyView<'_>, now: Moment) -> Vec<SlowRequest> {
        let newest = self.records.lock().newest.clone();
        newest.iter().map(|record| record.show(view, now)).collect()
    }
}

impl Record {
    pub(super) fn show(&self, view: KeyView<'_>, now: Moment) -> SlowRequest {
        let cause = Stage::ALL
            .into_iter()
            .max_by_key(|stage| self.times.spent(*stage));
        let seconds = |stage: Stage| (stage.name().into(), self.times.spent(stage).as_secs_f64());
        SlowRequest {
            seconds_ago: now.since(self.at).as_secs_f64(),
            call: self.call.into(),
            region_id: self.region.0,
            seconds: self.times.total().as_secs_f64(),
            error: self.error.map(String::from),
            key: self.key.as_ref().map(|key| view.show(key)),
            client: self.client.clone(),
            trace_id: self.trace_id.clone(),
            cause: cause.map(|stage| stage.name().into()),
            stages: Stage::ALL.map(seconds).into(),
        }
    }
}
