//! The model of all committed changes, against which watches and stale reads are checked.
//!
//! Transactional changes come from the rows of each apply batch. Raw rows have no stamps, so raw changes
//! come from what apply publishes, after a comparison with the rows. The model itself checks that:
//!
//! - no change lands at or below a closed timestamp or a checkpoint of its key, unless it had its lock
//!   before that timestamp was closed;
//! - all replicas give a raw change the same stamp, and no other change of its key has that stamp.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_engine::Operation;
use yadkv_proto::backuppb::Space;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::LockKind;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;
use yadkv_storage_core::mvcc::format::{
    Content, TxnRecord, Version, decode_lock, split_ts, versioned,
};
use yadkv_storage_core::raftstore::apply::ApplyBatch;
use yadkv_storage_core::region::changes::Effect;
use yadkv_storage_core::region::layout::{DEFAULT, LOCK, RAW, RAW2, RawValue, WRITE};
use yadkv_storage_core::region::registry::RegionRegistry;

/// The raw keys of the watch workload. A range deletion counts as a delete of each that it covers.
pub const WATCHED_KEYS: [&str; 8] = ["a1", "d", "e", "g1", "j1", "l", "n", "q1"];

pub type SharedModel = Arc<Mutex<Model>>;
/// A value with its expiry, or `None` for an absent key.
pub type State = Option<(Bytes, Option<u64>)>;
/// The value and the expiry of each key that exists.
pub type Keys = BTreeMap<Bytes, (Bytes, Option<u64>)>;
/// A key's changes by timestamp. Those from before the first stamp are all at 0, in no known order.
pub type Timeline = BTreeMap<u64, State>;

#[derive(Default)]
pub struct Model {
    /// By user key.
    timelines: BTreeMap<(DataKind, Bytes), Timeline>,
    /// The highest closed timestamp that any replica of each range of stored keys has had.
    closed: BTreeMap<(Bytes, Bytes), u64>,
    /// The highest checkpoint of each watched range of user keys.
    checkpoints: BTreeMap<(DataKind, Bytes, Bytes), u64>,
    /// The closed timestamp when each lock first appeared, by stored key and `start_ts`.
    locks: BTreeMap<Bytes, u64>,
    long_values: BTreeMap<Bytes, Bytes>,
    /// The number of changes that watches have been checked to deliver.
    pub delivered: usize,
}

fn space(kind: DataKind) -> Space {
    Space {
        keyspace: (kind != DataKind::RawV1Data).then_some(0),
        txn: kind.is_txn(),
    }
}

/// Returns whether a stored raw key of API V2 lies outside keyspace DEFAULT.
fn is_elsewhere(key: &[u8]) -> bool {
    !key.starts_with(b"r\0\0\0")
}

fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    start <= key && (end.is_empty() || key < end)
}

/// Returns the watched keys in a range.
pub fn keys_in(range: KeyRange) -> impl Iterator<Item = Bytes> {
    WATCHED_KEYS
        .into_iter()
        .map(Bytes::from)
        .filter(move |key| range.contains(key))
}

impl Model {
    pub fn note_closed(&mut self, registry: &RegionRegistry) {
        for view in registry.all() {
            let KeyRange { start, end } = view.range().clone();
            let known = self.closed.entry((start, end)).or_default();
            *known = view.closed_ts().get().0.max(*known);
        }
    }

    pub fn note_checkpoint(&mut self, kind: DataKind, range: KeyRange, ts: u64) {
        let known = self
            .checkpoints
            .entry((kind, range.start, range.end))
            .or_default();
        *known = ts.max(*known);
    }

    fn closed_at(&self, key: &[u8]) -> u64 {
        let ranges = self
            .closed
            .iter()
            .filter(|((start, end), _)| contains(start, end, key));
        ranges.map(|(_, ts)| *ts).max().unwrap_or(0)
    }

    /// Returns the timelines of the keys in a range.
    pub fn timelines(
        &self,
        kind: DataKind,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&Bytes, &Timeline)> {
        self.timelines
            .iter()
            .filter(move |((of, key), _)| *of == kind && range.contains(key))
            .map(|((_, key), timeline)| (key, timeline))
    }

    /// Returns the timelines of the keys from `start` on, without visiting those before it.
    pub fn timelines_from(
        &self,
        kind: DataKind,
        start: Bytes,
    ) -> impl Iterator<Item = (&Bytes, &Timeline)> {
        self.timelines
            .range((kind, start)..)
            .take_while(move |((of, _), _)| *of == kind)
            .map(|((_, key), timeline)| (key, timeline))
    }

    /// Returns the keys at a timestamp, including those that have expired.
    pub fn state_at(&self, kind: DataKind, ts: u64) -> Keys {
        let all = KeyRange::default();
        let states = self.timelines(kind, &all).filter_map(|(key, timeline)| {
            Some((key.clone(), timeline.range(..=ts).next_back()?.1.clone()?))
        });
        states.collect()
    }

    pub fn timeline(&self, kind: DataKind, key: impl Into<Bytes>) -> &Timeline {
        static EMPTY: Timeline = Timeline::new();
        self.timelines.get(&(kind, key.into())).unwrap_or(&EMPTY)
    }

    /// Checks and records a batch that a store is about to write.
    pub fn applying(
        &mut self,
        batch: &ApplyBatch,
        registry: &RegionRegistry,
    ) -> Result<(), String> {
        let mut raw_rows = Vec::new();
        for operation in batch.batch.operations() {
            match operation {
                Operation::Put(RAW2, key, _) | Operation::Delete(RAW2, key)
                    if is_elsewhere(key) => {}
                Operation::Put(RAW | RAW2, key, stored) => raw_rows.push((
                    key,
                    RawValue::decode(stored.joined()).ok().map(|raw| raw.value),
                )),
                Operation::Delete(RAW | RAW2, key) => raw_rows.push((key, None)),
                Operation::Put(LOCK, key, stored) => self.lock(key, stored.joined()),
                Operation::Put(DEFAULT, key, stored)
                    if let Ok(TxnRecord::Value(value)) = TxnRecord::decode(stored.joined()) =>
                {
                    self.long_values.insert(key.clone(), value);
                }
                Operation::Put(WRITE, key, stored)
                    if let Ok(version) = Version::decode(stored.joined()) =>
                {
                    self.commit(split_ts(key).0, version)?
                }
                _ => {}
            }
        }
        let mut published = Vec::new();
        for change in batch
            .changes()
            .iter()
            .filter(|change| !change.kind.is_txn())
        {
            let (kind, stamp) = (change.kind, change.stamp);
            if kind == DataKind::RawV2Data
                && matches!(change.effect, Effect::Raw { .. })
                && is_elsewhere(&change.key)
            {
                continue;
            }
            let (keys, state): (Vec<_>, _) = match &change.effect {
                Effect::Raw { value, expires_ms } => {
                    published.push((&change.key, value.clone()));
                    (
                        space(kind).user_key(&change.key).into_iter().collect(),
                        value.clone().map(|value| (value, *expires_ms)),
                    )
                }
                Effect::DeleteRange { end } => (
                    space(kind)
                        .user_range(&KeyRange::new(change.key.clone(), end.clone()))
                        .into_iter()
                        .flat_map(keys_in)
                        .collect(),
                    None,
                ),
                _ => continue,
            };
            let local = registry.lowest_closed_ts(&KeyRange::new(
                change.key.clone(),
                [&change.key[..], &[0]].concat(),
            ));
            if local >= Some(stamp) {
                return Err(format!(
                    "a replica applies stamp {stamp} below its closed timestamp {local:?}"
                ));
            }
            for key in keys {
                self.add(
                    (kind, key),
                    stamp.0,
                    state.clone(),
                    self.closed_at(&change.key),
                )?;
            }
        }
        for list in [&mut raw_rows, &mut published] {
            list.sort_by_key(|(key, _)| *key);
        }
        if raw_rows == published {
            Ok(())
        } else {
            Err(format!(
                "apply publishes {published:?}, but writes {raw_rows:?}"
            ))
        }
    }

    fn lock(&mut self, key: &Bytes, stored: Bytes) {
        if let Some(lock) = decode_lock(stored)
            .ok()
            .filter(|lock| lock.kind() != LockKind::Pessimistic)
        {
            let closed = self.closed_at(key);
            self.locks
                .entry(versioned(key, Ts(lock.start_ts)))
                .or_insert(closed);
        }
    }

    fn commit(&mut self, stored: &[u8], version: Version) -> Result<(), String> {
        let (kind, own, ts) = (
            DataKind::TxnV2Data,
            versioned(stored, version.commit.start_ts),
            version.commit.commit_ts,
        );
        // Some workloads use a second keyspace, which is not watched.
        if !stored.starts_with(b"x\0\0\0") {
            return Ok(());
        }
        let key = space(kind).user_key(stored).unwrap_or_default();
        let value = match version.content {
            Content::Short(value) => Some(value),
            Content::Long => self.long_values.get(&own).cloned(),
            Content::Deleted
                if self
                    .timeline(kind, key.clone())
                    .range(..ts.0)
                    .next_back()
                    .is_none_or(|(_, state)| state.is_none()) =>
            {
                return Ok(());
            }
            Content::Deleted => None,
        };
        let closed = self
            .locks
            .get(&own)
            .copied()
            .unwrap_or_else(|| self.closed_at(stored));
        self.add((kind, key), ts.0, value.map(|value| (value, None)), closed)
    }

    fn add(
        &mut self,
        (kind, key): (DataKind, Bytes),
        ts: u64,
        state: State,
        closed: u64,
    ) -> Result<(), String> {
        let has_passed = |((of, start, end), checkpoint): (&(DataKind, Bytes, Bytes), &u64)| {
            *of == kind && contains(start, end, &key) && ts <= *checkpoint
        };
        let timeline = self.timelines.entry((kind, key.clone())).or_default();
        let last = timeline.keys().next_back().copied();
        let problem = match timeline.insert(ts, state.clone()) {
            Some(known) if known == state || ts == 0 => return Ok(()),
            Some(known) => format!("has the same timestamp as {known:?}"),
            None if closed != 0 && ts <= closed => {
                format!("lands below the closed timestamp {closed}")
            }
            None if self.checkpoints.iter().any(has_passed) => {
                "lands below a checkpoint".to_owned()
            }
            None if last > Some(ts) => format!("follows one at {last:?}"),
            None => return Ok(()),
        };
        Err(format!(
            "the change of {kind:?} {key:?} to {state:?} at {ts} {problem}"
        ))
    }
}
