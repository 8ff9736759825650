//! The raw-read and raw-watch workloads: one client writes, while others read in every way and one watches.
//!
//! The work is divided into rounds, each with keys and a [`history`] of its own, which bounds the memory. The writer
//! fills the keys of a round, and deletes most of them or lets them expire, so that scans find gaps. It then moves a
//! marker through the deleted keys: it puts the next marker, and deletes the last one. The marker moves up in one round
//! and down in the next, because a scan is certain to meet only one that moves in its own direction.
//!
//! A write that fails ends its round, because it may still take effect.

mod history;

use crate::bank::Failure;
use crate::digest::{Digest, LABEL_BYTES, unique_value};
use crate::query::{Found, Query, Source};
use crate::session::Session;
use crate::tally::Workload;
use crate::{PARTITIONS, prefix};
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{join_all, join3};
use history::{Change, Follower, History};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use yadkv_client::watch::{Event, Watch};
use yadkv_client::{Error, RawClient};
use yadkv_proto::ts::Ts;

const READERS: usize = 3;
/// The keys of a round. The first ones expire, and the others are deleted.
const KEYS: usize = 640;
const EXPIRING_KEYS: usize = 160;
const TTL: Duration = Duration::from_secs(1);
/// The distance between the keys that stay, and that every scan must therefore find.
const LASTING_STRIDE: usize = 160;
/// The distance by which the marker moves. The lasting keys are at even places, and the marker is at odd ones.
const MARKER_STRIDE: usize = 4;
/// The time after a round's last write at which a watch that is still behind counts as failed.
const CATCH_UP_WAIT: Duration = Duration::from_secs(20);

/// Runs one round after another.
pub(crate) async fn work(session: &Session, raw: &RawClient, run: u64) {
    for number in (0_usize..).take_while(|_| !session.is_over()) {
        // Each partition gets a round in both directions.
        let prefix = format!("{}round{number}/", prefix(number / 2 % PARTITIONS, run));
        let keys = (0..KEYS).map(|place| format!("{prefix}{place:03}").into());
        let round = Round {
            session,
            raw,
            keys: keys.collect(),
            history: RefCell::default(),
            ended: Cell::new(None),
        };
        round.run(&prefix, number.is_multiple_of(2)).await;
    }
}

struct Round<'a> {
    session: &'a Session,
    raw: &'a RawClient,
    keys: Vec<Bytes>,
    history: RefCell<History>,
    /// The time at which the writer has ended.
    ended: Cell<Option<Duration>>,
}

impl Round<'_> {
    async fn run(&self, prefix: &str, moves_up: bool) {
        // The watch delivers only the writes that begin after it has started.
        let mut watch = None;
        if self.session.runs(Workload::RawWatch) {
            watch = Some(self.raw.watch_prefix(prefix).ordered().await);
        }
        let watching = async {
            let followed = match watch {
                Some(Ok(watch)) => self.follow(watch).await,
                Some(Err(error)) => Err(error.into()),
                None => return,
            };
            self.session.record(Workload::RawWatch, followed).await;
        };
        let writing = async {
            let written = self.write(moves_up).await;
            self.ended.set(Some(self.session.now()));
            let written = written.map_err(Failure::from);
            self.session.record(Workload::RawRead, written).await;
        };
        let reader = async |_| {
            let mut random = self.session.generator();
            while self.ended.get().is_none() {
                let read = self.read(&mut random).await;
                self.session.record(Workload::RawRead, read).await;
            }
        };
        join3(watching, writing, join_all((0..READERS).map(reader))).await;
    }

    async fn write(&self, moves_up: bool) -> Result<(), Error> {
        let random = &mut self.session.generator();
        let mut lasting = Vec::new();
        let mut expiring = Vec::new();
        let mut deleted = Vec::new();
        for (place, key) in self.keys.iter().cloned().enumerate() {
            if place.is_multiple_of(LASTING_STRIDE) {
                lasting.push(key);
            } else if place < EXPIRING_KEYS {
                expiring.push(key);
            } else {
                deleted.push(key);
            }
        }
        self.put(random, &lasting, Duration::ZERO).await?;
        self.put(random, &expiring, TTL).await?;
        self.put(random, &deleted, Duration::ZERO).await?;
        self.delete(&deleted).await?;

        let places = self.keys[EXPIRING_KEYS + 1..].iter().step_by(MARKER_STRIDE);
        let mut markers = Vec::from_iter(places.cloned());
        if !moves_up {
            markers.reverse();
        }
        self.put(random, &markers[..1], Duration::ZERO).await?;
        for pair in markers.windows(2) {
            if self.session.is_over() {
                return Ok(());
            }
            self.put(random, &pair[1..], Duration::ZERO).await?;
            self.delete(&pair[..1]).await?;
        }

        // A change that the watch has lost shows only at the next change of its key.
        self.put(random, &self.keys, Duration::ZERO).await?;
        // A range deletion would empty the stores' row caches, which also serve other keyspaces.
        self.delete(&self.keys).await
    }

    /// Puts unique values. A zero `ttl` never expires.
    async fn put(&self, random: &mut StdRng, keys: &[Bytes], ttl: Duration) -> Result<(), Error> {
        let mut pairs = Vec::new();
        for key in keys {
            let value = unique_value(random, LABEL_BYTES);
            let change = if ttl.is_zero() {
                Change::Put(Digest::of(&value))
            } else {
                Change::Expiring(Digest::of(&value))
            };
            self.begin_write(key, change);
            pairs.push((key, value, ttl));
        }
        self.raw.batch_put_with_ttl(pairs).await?;
        self.acknowledge(keys);
        Ok(())
    }

    async fn delete(&self, keys: &[Bytes]) -> Result<(), Error> {
        for key in keys {
            self.begin_write(key, Change::Delete);
        }
        self.raw.batch_delete(keys).await?;
        self.acknowledge(keys);
        Ok(())
    }

    fn begin_write(&self, key: &Bytes, change: Change) {
        let now = self.session.now();
        self.history.borrow_mut().begin_write(key, change, now);
    }

    fn acknowledge(&self, keys: &[Bytes]) {
        let now = self.session.now();
        for key in keys {
            self.history.borrow_mut().acknowledge(key, now);
        }
    }

    async fn read(&self, random: &mut StdRng) -> Result<(), Failure> {
        // Scans of only the deleted keys are quick, so that they overtake the others.
        let first = if random.random() { EXPIRING_KEYS } else { 0 };
        let query = Query::random(random, &self.keys[first..]);
        let started = self.session.now();
        let observation = query.run(&Source::Raw(self.raw.clone())).await?;
        let checked = self.history.borrow().check(&observation, started);
        checked.map_err(Failure::Violation)
    }

    /// Checks the events of the watch, until it has delivered all writes of the round.
    async fn follow(&self, mut watch: Watch) -> Result<(), Failure> {
        let mut follower = Follower::default();
        let mut has_changes = false;
        while let Some(event) = watch.try_next().await? {
            let (key, found, timestamp) = match event {
                Event::Put {
                    key,
                    value,
                    timestamp,
                    ..
                } => (key, Found::of(Some(&value)), timestamp),
                Event::Delete { key, timestamp, .. } => (key, Found::Nothing, timestamp),
                Event::DeleteRange { .. } | Event::Reset(_) => {
                    return Err(Failure::Violation(format!(
                        "a watch has delivered {event:?}, although no client has asked for that"
                    )));
                }
                Event::Checkpoint(cursor) => {
                    follower.pass_checkpoint(Ts(cursor.timestamp().version()));
                    if self.is_watch_done(&follower)? {
                        break;
                    }
                    if std::mem::take(&mut has_changes) {
                        self.session.record(Workload::RawWatch, Ok(())).await;
                    }
                    continue;
                }
            };
            has_changes = true;
            let at = Ts(timestamp.version());
            let checked = follower.check_change(&self.history.borrow(), &key, found, at);
            checked.map_err(Failure::Violation)?;
        }
        Ok(())
    }

    fn is_watch_done(&self, follower: &Follower) -> Result<bool, Error> {
        let Some(ended) = self.ended.get() else {
            return Ok(false);
        };
        if follower.has_caught_up(&self.history.borrow()) {
            return Ok(true);
        }
        // The timestamps of raw writes are approximate, so a checkpoint does not prove that the watch has lost one.
        let waited = self.session.now().saturating_sub(ended);
        if waited < CATCH_UP_WAIT {
            return Ok(false);
        }
        Err(Error::Unavailable {
            call: "watch",
            waited,
            attempts: 1,
            last: "it has not delivered the last writes".into(),
        })
    }
}
