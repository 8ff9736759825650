//! A consumer that watches a range with random options, stalls, crashes and resumes from its cursor.

use super::ClientTask;
use crate::check::changes::SharedModel;
use crate::check::mirror::Mirror;
use futures::StreamExt;
use std::time::Duration;
use yadkv_client::watch::{Cursor, Event, WatchBuilder, WatchError};
use yadkv_client::{Client, Timestamp};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

struct Consumer {
    task: ClientTask,
    client: Client,
    model: SharedModel,
    kind: DataKind,
    range: KeyRange,
    mirror: Mirror,
    is_live_only: bool,
    /// True if the history cannot be missing, so that no cursor may be too old.
    must_resume: bool,
    /// The first checkpoint since the last start without a cursor, or 0.
    first_checkpoint: u64,
    /// A timestamp from after the workload has stopped, which the watch must reach.
    goal: Option<u64>,
}

impl ClientTask {
    /// Watches until the workload is stopped and a checkpoint has passed that moment.
    pub async fn watch(mut self, model: SharedModel, txn: bool, keeps_history: bool) {
        let (start, end) = self.random.pick(&[("", ""), ("", ""), ("e", "m1")]);
        let (kind, range) = (DataKind::of(txn, self.v2), KeyRange::new(start, end));
        let is_live_only = !txn && self.random.chance(200);
        let mut consumer = Consumer {
            client: self.connect(|| self.runtime()).await,
            task: self.clone(),
            model,
            kind,
            mirror: Mirror::new(kind, range.clone()),
            range,
            is_live_only,
            must_resume: keeps_history && !is_live_only,
            first_checkpoint: 0,
            goal: None,
        };
        while !consumer.is_done() {
            if let Err(violation) = consumer.run_once().await {
                return self.scheduler.lock().violated(format!(
                    "the watch of client{} on {kind:?}: {violation}",
                    self.client
                ));
            }
            let longest = self.random.pick(&[10, 300, 3000]);
            let pause = self.random.between(1, longest);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }
}

impl Consumer {
    fn is_done(&self) -> bool {
        self.goal.is_some_and(|goal| self.mirror.checkpoint >= goal)
    }

    /// Returns the timestamp to resume from, or 0. Any timestamp between two checkpoints must work.
    fn choose_cursor(&mut self) -> u64 {
        let (model, resumable) = (
            self.model.lock(),
            self.first_checkpoint..self.mirror.checkpoint,
        );
        let changes = model
            .timelines(self.kind, &self.range)
            .flat_map(|(_, timeline)| timeline.keys());
        let before_changes: Vec<u64> = changes
            .map(|ts| ts.saturating_sub(1))
            .filter(|ts| resumable.contains(ts))
            .collect();
        match self.task.random.below(10) {
            0 => 0,
            1..4 if !before_changes.is_empty() && self.goal.is_none() => {
                self.task.random.pick(&before_changes)
            }
            _ => self.mirror.checkpoint,
        }
    }

    fn choose_watch(&mut self) -> WatchBuilder {
        let (after, KeyRange { start, end }) = (self.choose_cursor(), self.range.clone());
        let (random, mirror) = (&mut self.task.random, &mut self.mirror);
        mirror.rewind(after);
        (mirror.is_ordered, mirror.has_previous) =
            (random.chance(500), self.kind.is_txn() && random.chance(500));
        let mut watch = if self.kind.is_txn() {
            self.client.transactions().watch(start, end)
        } else {
            self.client.raw().watch(start, end)
        };
        if mirror.is_ordered {
            watch = watch.ordered();
        }
        if mirror.has_previous {
            watch = watch.with_previous();
        }
        if self.is_live_only {
            watch = watch.live_only();
        }
        if random.chance(500) {
            watch = watch.with_snapshot();
        }
        let cursor = (after != 0)
            .then(|| Cursor::new(self.client.cluster_id(), Timestamp::from_version(after)));
        watch
            .after(cursor)
            .buffer_bytes(random.pick(&[8 << 10, 1 << 20]))
            .checkpoint_interval(Duration::from_millis(
                random.pick(&[40, 100, 100, 300, 1000]),
            ))
    }

    /// Runs one watch for a random time.
    async fn run_once(&mut self) -> Result<(), String> {
        let end =
            self.task.scheduler.lock().now + self.task.random.millis(200, 10_000).as_nanos() as u64;
        let mut watch = match self.choose_watch().await {
            Ok(watch) => watch,
            Err(error) => return self.on_error(&error),
        };
        while let Some(event) = watch.next().await {
            crate::note!(
                self.task.scheduler.lock(),
                "client{} {:?}: {event:?}",
                self.task.client,
                self.kind
            );
            match event {
                Ok(event) => self.on_event(&event)?,
                Err(error) => self.on_error(&error)?,
            }
            let is_stopped = self.task.history.lock().stop;
            if is_stopped && self.goal.is_none() {
                self.goal = self.client.timestamp().await.ok().map(Timestamp::version);
            }
            if self.is_done() || (!is_stopped && self.task.scheduler.lock().now >= end) {
                break;
            }
            if !is_stopped && self.task.random.chance(2) {
                let pause = self.task.random.between(100, 2500);
                self.task.sleep(pause).await;
            }
        }
        Ok(())
    }

    fn on_event(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Checkpoint(cursor) if self.mirror.checkpoint == 0 => {
                self.first_checkpoint = cursor.timestamp().version()
            }
            Event::Reset(range) if self.must_resume && self.mirror.checkpoint != 0 => {
                return Err(format!(
                    "{range:?} is reset although its history must exist"
                ));
            }
            _ => {}
        }
        self.mirror.on_event(event, &mut self.model.lock())
    }

    fn on_error(&mut self, error: &WatchError) -> Result<(), String> {
        match error {
            _ if error.is_transient() => {}
            WatchError::TooOld { .. } if !self.must_resume => self.mirror.rewind(0),
            WatchError::TooOld { .. } => return Err(format!("its history must exist: {error}")),
            WatchError::Client(error) => return Err(error.to_string()),
        }
        Ok(())
    }
}
