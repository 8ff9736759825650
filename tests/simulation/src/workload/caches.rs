//! Caches that are slow, stall and are killed at any event, and the writes that make them start again.

use super::ClientTask;
use super::rpc::stored;
use crate::check::cache::Cache;
use crate::check::changes::SharedModel;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_client::watch::{Event, ResumableWatch, ResumePoint, Update, WatchError};
use yadkv_client::{Client, TransactionResult};
use yadkv_proto::kvrpcpb::{
    DeleteRangeRequest, DeleteRangeResponse, SplitRegionRequest, SplitRegionResponse,
};
use yadkv_proto::yadkvpb::DataKind;

/// A snapshot of this many keys has about ten of the simulation's pages.
const KEYS: u64 = 60;
/// Only these first keys change. A consumer that loses any other never gets it back.
const HOT_KEYS: u64 = 20;
/// A consumer at this pace needs longer for a page than its session lasts.
pub const SLOW_MS: u64 = 450;

fn key(number: u64) -> String {
    format!("i/{number:02}")
}

/// The state of a run that its tasks share.
#[derive(Default)]
pub struct Progress {
    /// A timestamp from after the faults, which every cache must reach.
    pub goal: Option<u64>,
    pub stops_writes: bool,
    /// The number of watches that were killed between a reset and its checkpoint.
    pub killed_in_snapshot: usize,
}

/// What a consumer keeps when its watch is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Its data, and the cursor of its last checkpoint, as a program for release 0.3 does.
    Cursor,
    /// Its data, and its last resume point.
    ResumePoint,
    /// One of its resume points, and its data as of that point.
    Atomic,
}

#[derive(Clone, Copy, Debug)]
pub struct Habits {
    pub txn: bool,
    pub storage: Storage,
    /// The time that each event takes.
    pub event_ms: u64,
}

struct Consumer {
    task: ClientTask,
    client: Client,
    model: SharedModel,
    progress: Arc<Mutex<Progress>>,
    habits: Habits,
    is_ordered: bool,
    cache: Cache,
    is_in_snapshot: bool,
    /// The position as text, and the data at that time.
    saved: Option<String>,
    saved_cache: Cache,
}

impl ClientTask {
    /// Writes all keys.
    pub async fn fill_caches(self) -> Result<(), String> {
        let client = self.connect(|| self.runtime()).await;
        let pairs: Vec<_> = (0..KEYS)
            .map(|number| (key(number), self.history.lock().value()))
            .collect();
        client
            .raw()
            .batch_put(pairs.clone())
            .await
            .map_err(|error| error.to_string())?;
        commit(&client, pairs)
            .await
            .map_err(|error| error.to_string())
    }

    /// Writes more slowly than the slowest consumer reads. Its failures do not matter, because the model learns
    /// the outcomes from apply.
    pub async fn disturb_caches(mut self, progress: Arc<Mutex<Progress>>) {
        let client = self.connect(|| self.runtime()).await;
        let raw = client.raw();
        while !progress.lock().stops_writes {
            let has_faults = progress.lock().goal.is_none();
            let value = self.history.lock().value();
            let hot = key(self.random.below(HOT_KEYS));
            let all = (0..HOT_KEYS).map(|number| (key(number), value.clone()));
            match self.random.below(100) {
                0..8 if has_faults => self.end_history().await,
                8..16 if has_faults => drop(commit(&client, all.collect()).await),
                16..24 if has_faults => drop(raw.batch_put(all).await),
                24..30 => drop(raw.put("d", value).await),
                30..36 => drop(raw.delete_range("d", "e").await),
                36..44 => drop(raw.delete(hot).await),
                44..70 => drop(raw.put(hot, value).await),
                _ => drop(commit(&client, vec![(hot, value)]).await),
            }
            let pause = if has_faults {
                self.random.between(50, 600)
            } else {
                6 * SLOW_MS
            };
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Deletes a transactional range between two keys. That changes no key, but cursors cannot pass it.
    async fn end_history(&mut self) {
        let before = key(self.random.below(KEYS));
        let start_key = stored(&format!("{before}a"));
        let end_key = stored(&format!("{before}b"));
        let request = |context| DeleteRangeRequest {
            context,
            start_key: start_key.clone(),
            end_key: end_key.clone(),
            ..DeleteRangeRequest::default()
        };
        if let Some(header) = self.header().await {
            let _: Option<DeleteRangeResponse> = self.store(&header, &start_key, request).await;
        }
    }

    /// Splits a region of the transactional keys, if it can.
    async fn split_caches(&mut self) {
        let at = stored(&key(self.random.below(KEYS)));
        let request = |context| SplitRegionRequest {
            context,
            split_keys: vec![at.clone()],
            ..SplitRegionRequest::default()
        };
        if let Some(header) = self.header().await {
            let _: Option<SplitRegionResponse> = self.store(&header, &at, request).await;
        }
    }

    /// Keeps a cache until it has reached the goal.
    pub async fn keep_cache(
        mut self,
        habits: Habits,
        model: SharedModel,
        progress: Arc<Mutex<Progress>>,
    ) {
        let is_ordered = self.random.chance(500);
        let cache = Cache::new(DataKind::of(habits.txn, self.v2), is_ordered);
        let mut consumer = Consumer {
            client: self.connect(|| self.runtime()).await,
            task: self.clone(),
            model,
            progress,
            habits,
            is_ordered,
            saved_cache: cache.clone(),
            cache,
            is_in_snapshot: false,
            saved: None,
        };
        while !consumer.is_done() {
            if let Err(violation) = consumer.run_once().await {
                return self
                    .scheduler
                    .lock()
                    .violated(format!("{habits:?}, ordered {is_ordered}: {violation}"));
            }
        }
        self.history.lock().working -= 1;
    }
}

async fn commit(client: &Client, pairs: Vec<(String, Bytes)>) -> TransactionResult<()> {
    let transaction = client.transactions().begin().await?;
    for (key, value) in pairs {
        transaction.put(key, value)?;
    }
    transaction.commit().await.map(drop)
}

impl Consumer {
    fn has_faults(&self) -> bool {
        self.progress.lock().goal.is_none()
    }

    fn is_done(&self) -> bool {
        let goal = self.progress.lock().goal;
        goal.is_some_and(|goal| self.cache.checkpoint >= goal)
    }

    async fn start(&mut self) -> Result<ResumableWatch, WatchError> {
        let mut watch = if self.habits.txn {
            self.client.transactions().watch("", "")
        } else {
            self.client.raw().watch("", "")
        };
        if self.is_ordered {
            watch = watch.ordered();
        }
        let point = self
            .saved
            .as_ref()
            .map(|text| text.parse::<ResumePoint>().expect("a saved position"));
        let buffer_bytes = self.task.random.pick(&[8 << 10, 1 << 20]);
        watch
            .with_snapshot()
            .buffer_bytes(buffer_bytes)
            .resume(point)
            .await
    }

    /// Runs one watch until it is killed.
    async fn run_once(&mut self) -> Result<(), String> {
        let mut watch = match self.start().await {
            Ok(watch) => watch,
            Err(error) if error.is_transient() => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        while let Some(update) = watch.next().await {
            crate::note!(self.task.scheduler.lock(), "{:?}: {update:?}", self.habits);
            match update {
                Ok(Update::Event(event)) => self.on_event(&event).await?,
                Ok(Update::ResumePoint(point)) => self.save(&point),
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.to_string()),
            }
            // Without resume points, no snapshot can outlast a consumer that is killed all the time.
            let is_mortal = self.has_faults() || self.habits.storage != Storage::Cursor;
            if self.is_done() {
                return Ok(());
            }
            if is_mortal && self.task.random.chance(25) {
                break;
            }
        }
        drop(watch);
        self.on_killed().await;
        Ok(())
    }

    async fn on_event(&mut self, event: &Event) -> Result<(), String> {
        self.cache.on_event(event, &mut self.model.lock())?;
        match event {
            Event::Reset(_) => self.is_in_snapshot = true,
            Event::Checkpoint(_) => self.is_in_snapshot = false,
            _ if self.has_faults() && self.task.random.chance(5) => {
                let stall = self.task.random.between(500, 5000);
                self.task.sleep(stall).await;
            }
            _ => self.task.sleep(self.habits.event_ms).await,
        }
        Ok(())
    }

    fn save(&mut self, point: &ResumePoint) {
        match self.habits.storage {
            Storage::Cursor => {
                if let Some(cursor) = point.cursor() {
                    self.saved = Some(cursor.to_string());
                }
            }
            Storage::ResumePoint => self.saved = Some(point.to_string()),
            Storage::Atomic if self.task.random.chance(300) => {}
            Storage::Atomic => {
                self.saved = Some(point.to_string());
                self.saved_cache = self.cache.clone();
            }
        }
    }

    async fn on_killed(&mut self) {
        if self.habits.storage == Storage::Atomic {
            self.cache = self.saved_cache.clone();
        } else {
            self.cache.expect_repeats();
        }
        self.progress.lock().killed_in_snapshot += usize::from(self.is_in_snapshot);
        // After a split, only one of the regions still shows why the watch was reset.
        if self.is_in_snapshot
            && self.saved.is_some()
            && self.has_faults()
            && self.task.random.chance(400)
        {
            self.task.split_caches().await;
        }
        let pause = self.task.random.between(1, 500);
        self.task.sleep(pause).await;
    }
}
