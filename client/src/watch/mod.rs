//! Watches: resumable streams of the changes to a key range.
//!
//! A watch delivers changes and checkpoints. A checkpoint says that every change up to its timestamp
//! has been delivered, and has a [`Cursor`] from which a later watch continues. A watch never skips a
//! change: if the history is gone, it fails with [`WatchError::TooOld`] or sends [`Event::Reset`].
//!
//! ```no_run
//! # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::watch::WatchError> {
//! use futures::TryStreamExt;
//! use yadkv_client::watch::Event;
//!
//! let mut watch = client.raw().watch_prefix("config/").await?;
//! client.raw().put("config/mode", "fast").await?;
//! while let Some(event) = watch.try_next().await? {
//!     if let Event::Put { key, value, .. } = event {
//!         println!("{key:?} is now {value:?}");
//!         break;
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! It follows its keys through splits, merges, moves and failed stores. A consumer may be as slow as
//! it likes, within the cluster's GC life time, and never slows writers. One that may be restarted inside a
//! long snapshot or catch-up should save [resume points](WatchBuilder::resume).

mod buffer;
mod cursor;
mod driver;
mod event;
mod history;
mod memory;
mod merger;
mod output;
mod position;
mod scope;
mod sessions;
mod settings;
mod spans;
mod start;

pub use cursor::{Cursor, InvalidCursor, ResumePoint};
pub use event::{Event, Previous, Update, WatchError};
#[cfg(feature = "internal")]
pub use memory::{Allowance, Purpose};
pub use yadkv_proto::key::KeyRange;

use crate::routing::Router;
use crate::tso::Tso;
use driver::Driver;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
#[cfg(not(feature = "internal"))]
use memory::Allowance;
use memory::Memory;
use settings::Settings;
use start::Start;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use yadkv_proto::key::KEY_BYTES_MAX;

const CALL: &str = "watch";
/// The longest key, and one byte for the bound after it.
const BOUND_BYTES_MAX: usize = KEY_BYTES_MAX + 1;

/// The options of a watch. Awaiting it starts the watch.
///
/// By default the watch starts now: its first event is a checkpoint, and it delivers every write that
/// begins after it has been awaited. It runs in **immediate mode**, which delivers each key's changes in
/// order as they are applied. After a failure, the changes since the last checkpoint may repeat.
#[derive(Clone)]
#[must_use = "a watch starts when it is awaited"]
pub struct WatchBuilder {
    router: Arc<Router>,
    tso: Arc<Tso>,
    range: KeyRange,
    after: Option<Cursor>,
    settings: Settings,
    allowance: Option<Arc<dyn Allowance>>,
}

impl WatchBuilder {
    pub(crate) fn new(router: Arc<Router>, tso: Arc<Tso>, range: KeyRange) -> Self {
        Self {
            router,
            tso,
            range,
            after: None,
            settings: Settings::default(),
            allowance: None,
        }
    }

    /// Resumes after a checkpoint. `None` has no effect, which suits a cursor that may not be saved yet.
    pub fn after(mut self, cursor: impl Into<Option<Cursor>>) -> Self {
        self.after = cursor.into();
        self
    }

    /// Sends [`Event::Reset`] and the current data if there is no cursor, and whenever the watch would
    /// otherwise fail with [`WatchError::TooOld`]. The data is complete at the next checkpoint.
    pub fn with_snapshot(mut self) -> Self {
        self.settings.snapshot = true;
        self
    }

    /// Selects **ordered mode**, which delivers each change once and in timestamp order. The events before
    /// a checkpoint then give exactly the data at its timestamp, with whole transactions.
    pub fn ordered(mut self) -> Self {
        self.settings.ordered = true;
        self
    }

    /// Adds the previous version to each change. Only transactional keys have one.
    pub fn with_previous(mut self) -> Self {
        self.settings.previous = true;
        self
    }

    /// Records no history of raw keys, which saves a second write for each. The watch is then too old
    /// whenever it reconnects or falls behind while its regions are written.
    pub fn live_only(mut self) -> Self {
        self.settings.live_only = true;
        self
    }

    /// Asks for a checkpoint at least this often, from 10 ms to 1 s. The default is 100 ms in ordered mode,
    /// whose latency this determines, and 1 s otherwise. Below 100 ms, the stores exchange more messages.
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.settings.interval = Some(interval);
        self
    }

    /// Sets the memory for sorting changes, by default 64 MiB. A larger transaction fails an ordered
    /// watch with [`crate::Error::TooLarge`].
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.settings.buffer_bytes = bytes;
        self
    }

    /// Starts a watch that also delivers [`ResumePoint`]s, so that a restarted consumer continues inside a
    /// snapshot or a catch-up. It continues at `point`, which takes the place of a [cursor](Self::after).
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::watch::WatchError> {
    /// use futures::TryStreamExt;
    /// use yadkv_client::watch::{ResumePoint, Update};
    ///
    /// let mut saved: Option<ResumePoint> = None;
    /// let mut watch = raw.watch_prefix("docs/").with_snapshot().resume(saved.clone()).await?;
    /// while let Some(update) = watch.try_next().await? {
    ///     match update {
    ///         Update::Event(event) => println!("apply {event:?}"),
    ///         Update::ResumePoint(point) => saved = Some(point),
    ///     }
    ///     if saved.as_ref().is_some_and(|point| point.cursor().is_some()) {
    ///         println!("the snapshot is complete");
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn resume(
        mut self,
        point: impl Into<Option<ResumePoint>>,
    ) -> BoxFuture<'static, Result<ResumableWatch, WatchError>> {
        self.settings.resume_points = true;
        Box::pin(self.start(point.into()))
    }

    fn validate(&self) -> Result<(), &'static str> {
        let settings = self.settings;
        let is_txn = self.router.keyspace.space().txn;
        if self.range.is_empty() {
            Err("the range is empty or reversed: give the lower key first")
        } else if self.range.start.len().max(self.range.end.len()) > BOUND_BYTES_MAX {
            Err("a bound is longer than a key, which has at most 8 KiB")
        } else if settings.previous && !is_txn {
            Err("raw keys have no previous values: watch transactional keys")
        } else if settings.live_only && is_txn {
            Err("transactional keys always have a history: only raw watches can be live-only")
        } else if settings
            .interval
            .is_some_and(|interval| !(10..=1000).contains(&interval.as_millis()))
        {
            Err("the checkpoint interval must be between 10 ms and 1 s")
        } else {
            Ok(())
        }
    }

    async fn start(self, point: Option<ResumePoint>) -> Result<ResumableWatch, WatchError> {
        self.validate().map_err(start::refused)?;
        let position = point
            .or(self.after.map(ResumePoint::from))
            .map(|point| point.0);
        let starts_now = position.is_none() && !self.settings.snapshot;
        let is_txn = self.router.keyspace.space().txn;
        let now = self.tso.timestamp().await?.version();
        let start = Start::new(
            &self.router,
            &self.tso,
            self.range,
            position,
            self.settings,
            now,
        )
        .await?;
        let memory = Memory::new(self.allowance, self.settings.buffer_bytes);
        let router = self.router.clone();
        let mut driver = Box::new(Driver::new(
            router,
            self.tso.clone(),
            start,
            self.settings,
            memory,
        ));
        let mut first = Vec::new();
        // The first checkpoint is awaited here, because it fixes the start. A write that the caller begins after
        // this function returns must lie above it.
        if starts_now {
            first = driver.next_batch().await?;
        }
        if is_txn && let Some(Update::Event(Event::Checkpoint(cursor))) = first.first() {
            let checkpoint = cursor.timestamp().version();
            if now < checkpoint {
                start::wait_for_pd_time(&self.router, &self.tso, checkpoint).await?;
            }
        }
        let batches = stream::unfold(Some(driver), async |driver| {
            let mut driver = driver?;
            let batch = driver.next_batch().await;
            let continues = batch.as_ref().err().is_none_or(WatchError::is_transient);
            Some((batch, continues.then_some(driver)))
        });
        Ok(ResumableWatch {
            ready: first.into_iter(),
            batches: batches.fuse().boxed(),
        })
    }
}

impl IntoFuture for WatchBuilder {
    type Output = Result<Watch, WatchError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { self.start(None).await.map(Watch) })
    }
}

/// A stream of [`Event`]s. Dropping it ends the watch, and cancelling a call of `next` loses nothing.
///
/// The stream continues after a [transient](WatchError::is_transient) error, and ends after any other.
pub struct Watch(ResumableWatch);

impl Stream for Watch {
    type Item = Result<Event, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.0.poll_next_unpin(context)?) {
                Some(Update::Event(event)) => return Poll::Ready(Some(Ok(event))),
                Some(Update::ResumePoint(_)) => {}
                None => return Poll::Ready(None),
            }
        }
    }
}

/// A [`Watch`] with resume points between its events. [`WatchBuilder::resume`] starts it.
pub struct ResumableWatch {
    ready: std::vec::IntoIter<Update>,
    batches: BoxStream<'static, Result<Vec<Update>, WatchError>>,
}

impl Stream for ResumableWatch {
    type Item = Result<Update, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(update) = self.ready.next() {
                return Poll::Ready(Some(Ok(update)));
            }
            match ready!(self.batches.poll_next_unpin(context)?) {
                Some(batch) => self.ready = batch.into_iter(),
                None => return Poll::Ready(None),
            }
        }
    }
}
