//! Writes the changes of one interval, which it gets from a watch.
//!
//! The watch runs in immediate mode, so a backlog is written as it arrives and needs no memory for
//! sorting. The interval is complete at the first checkpoint that reaches its end.

use super::streams::Stream;
use super::{Worker, backup};
use crate::error::Result;
use crate::format::data_file::{Change, Effect};
use crate::planted::{self, Planted};
use crate::repository::changes::ChangeWriter;
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::Timestamp;
use yadkv_client::watch::{Cursor, Event, WatchError};
use yadkv_proto::backuppb::{ChangesTask, Interval, TaskResponse};
use yadkv_proto::ts::Ts;

/// The number of files after which a task responds, so that they are committed and the response stays small.
const FILES_MAX: usize = 64;
/// The time between the checkpoints of a watch that ends with its task.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(worker: &Worker, task: ChangesTask) -> Result<TaskResponse> {
    let metadata = task.metadata.unwrap_or_default();
    let interval = task.interval.unwrap_or_default();
    let to_ts = Ts(interval.to_ts);
    let mut stream = match worker.streams.take(task.stream) {
        Some(stream) => stream,
        None => {
            backup::check_shared(worker, &metadata).await?;
            open(worker, &interval, task.follows).await?
        }
    };
    let random = || worker.client.runtime().random();
    let options = worker.change_options(
        metadata.backup_id,
        interval.space.unwrap_or_default(),
        &random,
    );
    let mut writer = ChangeWriter::new(&worker.repository, options);
    let mut unpaid = 0;
    let mut too_old = false;
    while stream.checkpoint < to_ts && writer.file_count() < FILES_MAX && !too_old {
        match stream.watch.try_next().await {
            Ok(Some(Event::Checkpoint(_))) if planted::is(Planted::IntervalUnresolved) => {
                stream.checkpoint = Ts(worker.client.timestamp().await?.version());
            }
            Ok(Some(Event::Checkpoint(cursor))) => {
                stream.checkpoint = Ts(cursor.timestamp().version())
            }
            Ok(Some(event)) => {
                // A watch that stays open does not deliver a change twice, so the next interval
                // relies on this task's files for those that arrive early.
                let is_wanted = |change: &Change| task.follows || change.ts <= to_ts;
                if let Some(change) = change_of(event).filter(is_wanted) {
                    worker.pay(&mut unpaid, change.bytes()).await;
                    writer.add(change).await?;
                }
            }
            Ok(None) | Err(WatchError::TooOld { .. }) => too_old = true,
            Err(error) => return Err(error.into()),
        }
    }
    worker.throttle(unpaid).await;
    if too_old && planted::is(Planted::TooOldIgnored) {
        stream.checkpoint = to_ts;
        too_old = false;
    }
    let mut response = TaskResponse {
        pieces: writer.finish().await?,
        reached_ts: stream.checkpoint.min(to_ts).0,
        too_old,
        ..TaskResponse::default()
    };
    // The watch is kept only now that its files are durable. After a failure, the next task opens a
    // new one at the start of its interval.
    if !too_old && (task.follows || Ts(response.reached_ts) < to_ts) {
        response.stream = worker.streams.park(worker.client.runtime(), stream);
    }
    Ok(response)
}

async fn open(worker: &Worker, interval: &Interval, follows: bool) -> Result<Stream> {
    let cursor = Cursor::new(
        worker.client.cluster_id(),
        Timestamp::from_version(interval.from_ts),
    );
    let space = worker.client.space(interval.space.unwrap_or_default());
    let mut watch = space.watch(interval.range.clone().unwrap_or_default().into());
    if !follows {
        watch = watch.checkpoint_interval(CHECKPOINT_INTERVAL);
    }
    Ok(Stream {
        watch: watch.after(cursor).await?,
        checkpoint: Ts(interval.from_ts),
    })
}

fn change_of(event: Event) -> Option<Change> {
    let (key, timestamp, effect) = match event {
        Event::Put {
            key,
            value,
            timestamp,
            expires_ms,
            ..
        } => {
            let expires_ms = expires_ms.unwrap_or(0);
            (key, timestamp, Effect::Put { value, expires_ms })
        }
        Event::Delete { key, timestamp, .. } => (key, timestamp, Effect::Delete),
        Event::DeleteRange {
            range, timestamp, ..
        } => (
            range.start,
            timestamp,
            Effect::DeleteRange { end: range.end },
        ),
        Event::Reset(_) | Event::Checkpoint(_) => return None,
    };
    let ts = Ts(timestamp.version());
    Some(Change { key, ts, effect })
}
