//! The lock tables of a store, each of which all watchers of a region share.
//!
//! A table follows the lock changes from before its load begins. The load then adds only the keys that
//! have not changed meanwhile. Spans use a table only if their scan begins with that load or after it, so
//! a lock that the table lacks has a commit that they have got.
//!
//! If the tables exceed their memory, the largest becomes **crowded** for a while, and forgets its locks.
//! The region's spans then get tables for their own ranges, so that a huge transaction holds back only the
//! watches of its keys. A span whose own range is crowded gets its changes, but no checkpoints.

use super::{Holdback, Lock};
use crate::feed::index::RangeIndex;
use crate::region::changes::{Effect, KeyChange};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Weak};
use std::time::Duration;
use yadkv_engine::{Result, Snapshot};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// The memory of a lock apart from its key.
const ENTRY_BYTES: usize = 96;
/// The time after which a crowded range is loaded again.
const CROWDED_TIME: Duration = Duration::from_secs(5);
/// A table with more locks evaluates each closed timestamp only once for the spans of one range.
const CACHED_FROM: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TableId(u64);

/// Keeps a table from being dropped as unused.
pub(in crate::feed) struct TableRef {
    id: TableId,
    _user: Arc<()>,
}

/// A span's way to a table.
pub(in crate::feed) enum Access {
    Ready(TableRef),
    /// The span's scan must load the table from its engine snapshot.
    Load(TableRef, LoadOrder),
    /// Another scan is loading the table.
    Busy,
}

/// The duty to load a table. If it is dropped, the next span takes over.
pub(in crate::feed) struct LoadOrder {
    id: TableId,
    kind: DataKind,
    range: KeyRange,
    bytes_max: usize,
    _duty: Arc<()>,
}

/// The result of a [`LoadOrder`].
pub(in crate::feed) struct Loaded {
    order: LoadOrder,
    /// `None` if there are too many.
    locks: Option<Vec<(Bytes, Lock)>>,
}

impl LoadOrder {
    pub(in crate::feed) fn run(self, snapshot: &dyn Snapshot) -> Result<Loaded> {
        let mut locks = Vec::new();
        let mut bytes = 0;
        super::scan(snapshot, self.kind, &self.range, |key, lock| {
            bytes += ENTRY_BYTES + key.len();
            if bytes > self.bytes_max {
                return ControlFlow::Break(());
            }
            locks.push((Bytes::copy_from_slice(key), lock));
            ControlFlow::Continue(())
        })?;
        let locks = (bytes <= self.bytes_max).then_some(locks);
        Ok(Loaded { order: self, locks })
    }
}

/// What a span finds in its table.
pub(in crate::feed) enum Reading {
    Locks(Holdback),
    /// The span's own range has too many locks.
    Crowded,
    /// The span needs another table, and therefore another scan.
    Gone,
}

enum State {
    Loading {
        loader: Weak<()>,
        /// The keys whose locks were removed since the load began.
        unlocked: BTreeSet<Bytes>,
    },
    Loaded,
    Crowded {
        until: Moment,
    },
}

struct Table {
    kind: DataKind,
    range: KeyRange,
    state: State,
    locks: BTreeMap<Bytes, Lock>,
    bytes: usize,
    users: Arc<()>,
    cached: Option<LastResult>,
}

struct LastResult {
    range: KeyRange,
    holdback: Holdback,
}

impl Table {
    fn set(&mut self, key: &[u8], lock: Option<Lock>) {
        let bytes = ENTRY_BYTES + key.len();
        if let Some(lock) = lock {
            // The key is copied, because a slice would pin its whole network buffer.
            if self
                .locks
                .insert(Bytes::copy_from_slice(key), lock)
                .is_none()
            {
                self.bytes += bytes;
            }
            return;
        }
        if self.locks.remove(key).is_some() {
            self.bytes -= bytes;
        }
        // The load's snapshot may still have this lock. If the load added it, no change would remove it again, and
        // it would hold the spans back.
        if let State::Loading { unlocked, .. } = &mut self.state
            && unlocked.insert(Bytes::copy_from_slice(key))
        {
            self.bytes += bytes;
        }
    }

    fn holdback(&mut self, range: &KeyRange, closed: Ts) -> Holdback {
        // An earlier result stays true, because a later lock commits above its closed timestamp.
        if let Some(LastResult {
            range: of,
            holdback,
        }) = &self.cached
            && holdback.closed == closed
            && of == range
        {
            return holdback.clone();
        }
        let mut holdback = Holdback::without_locks(closed);
        let from_start = (Bound::Included(&range.start[..]), Bound::Unbounded);
        let locks = self.locks.range::<[u8], _>(from_start);
        for (key, lock) in locks.take_while(|(key, _)| range.contains(key)) {
            holdback.add(key, *lock);
        }
        let is_large = self.locks.len() > CACHED_FROM;
        self.cached = is_large.then(|| LastResult {
            range: range.clone(),
            holdback: holdback.clone(),
        });
        holdback
    }

    fn is_crowded(&self) -> bool {
        matches!(self.state, State::Crowded { .. })
    }
}

type RangeKey = (DataKind, Bytes, Bytes);

fn range_key(kind: DataKind, range: &KeyRange) -> RangeKey {
    (kind, range.start.clone(), range.end.clone())
}

pub(in crate::feed) struct LockTables {
    tables: BTreeMap<TableId, Table>,
    by_range: BTreeMap<RangeKey, TableId>,
    /// `None` after tables have been added.
    index: Option<RangeIndex<TableId>>,
    matches: Vec<TableId>,
    last_id: u64,
    bytes: usize,
    bytes_max: usize,
}

impl LockTables {
    pub(in crate::feed) fn new(bytes_max: usize) -> Self {
        Self {
            tables: BTreeMap::new(),
            by_range: BTreeMap::new(),
            index: None,
            matches: Vec::new(),
            last_id: 0,
            bytes: 0,
            bytes_max,
        }
    }

    pub(in crate::feed) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the table for a span that is about to be scanned.
    pub(in crate::feed) fn access(
        &mut self,
        kind: DataKind,
        region: &KeyRange,
        span: &KeyRange,
    ) -> Access {
        let is_crowded = self
            .find(kind, region)
            .is_some_and(|(_, table)| table.is_crowded());
        let range = if is_crowded { span } else { region };
        if let Some((id, table)) = self.find(kind, range) {
            match &table.state {
                // The load's snapshot could be newer than this span's. The table would then lack a lock whose
                // commit the span has not got yet.
                State::Loading { loader, .. } if loader.strong_count() > 0 => return Access::Busy,
                State::Loading { .. } => self.remove(id),
                State::Loaded | State::Crowded { .. } => {
                    let _user = table.users.clone();
                    return Access::Ready(TableRef { id, _user });
                }
            }
        }
        self.add(kind, range)
    }

    fn find(&self, kind: DataKind, range: &KeyRange) -> Option<(TableId, &Table)> {
        let id = self.by_range.get(&range_key(kind, range))?;
        Some((*id, self.tables.get(id)?))
    }

    fn add(&mut self, kind: DataKind, range: &KeyRange) -> Access {
        self.last_id += 1;
        let id = TableId(self.last_id);
        let user = Arc::new(());
        let duty = Arc::new(());
        let table = Table {
            kind,
            range: range.clone(),
            state: State::Loading {
                loader: Arc::downgrade(&duty),
                unlocked: BTreeSet::new(),
            },
            locks: BTreeMap::new(),
            bytes: 0,
            users: user.clone(),
            cached: None,
        };
        self.tables.insert(id, table);
        self.by_range.insert(range_key(kind, range), id);
        self.index = None;
        let order = LoadOrder {
            id,
            kind,
            range: range.clone(),
            bytes_max: self.bytes_max,
            _duty: duty,
        };
        Access::Load(TableRef { id, _user: user }, order)
    }

    pub(in crate::feed) fn on_loaded(&mut self, loaded: Loaded, now: Moment) {
        let id = loaded.order.id;
        let Some(table) = self.tables.get_mut(&id) else {
            return;
        };
        // A table that became crowded during the load has ignored changes since, so the load cannot complete it.
        let State::Loading { unlocked, .. } = &table.state else {
            return;
        };
        let Some(locks) = loaded.locks else {
            return self.crowd(id, now);
        };
        for (key, lock) in locks {
            // A change that the table has followed is either newer than the snapshot, or all later ones follow.
            if !unlocked.contains(&key) {
                table.locks.entry(key).or_insert(lock);
            }
        }
        table.state = State::Loaded;
        self.bytes -= table.bytes;
        table.bytes = table.locks.keys().map(|key| ENTRY_BYTES + key.len()).sum();
        self.bytes += table.bytes;
        self.enforce_limit(now);
    }

    /// Follows a lock or a gap, and ignores other changes.
    pub(in crate::feed) fn on_change(&mut self, change: &KeyChange, now: Moment) {
        if !matches!(change.effect, Effect::Lock(_) | Effect::Gap { .. }) {
            return;
        }
        let index = self.index.get_or_insert_with(|| {
            let tables = self.tables.iter();
            tables
                .map(|(id, table)| (table.kind, &table.range, *id))
                .collect()
        });
        index.find(change, &mut self.matches);
        if self.matches.is_empty() {
            return;
        }
        // After a gap or an undecodable lock, the next load finds out what the engine holds.
        let lock = match &change.effect {
            Effect::Lock(None) => Some(None),
            Effect::Lock(Some(stored)) => Lock::decode(&change.key, stored.clone()).ok(),
            _ => None,
        };
        while let Some(id) = self.matches.pop() {
            let Some(lock) = lock else {
                self.remove(id);
                continue;
            };
            if let Some(table) = self.tables.get_mut(&id).filter(|table| !table.is_crowded()) {
                self.bytes -= table.bytes;
                table.set(&change.key, lock);
                self.bytes += table.bytes;
            }
        }
        self.enforce_limit(now);
    }

    /// Evaluates a span's locks. All changes that were published before `closed` was loaded must have
    /// been passed to [`Self::on_change`].
    pub(in crate::feed) fn read(
        &mut self,
        table: &TableRef,
        span: &KeyRange,
        closed: Ts,
    ) -> Reading {
        let Some(table) = self.tables.get_mut(&table.id) else {
            return Reading::Gone;
        };
        // Only a loaded table has all locks. A result from any other could pass a transaction that has yet to
        // commit.
        match table.state {
            State::Loaded => Reading::Locks(table.holdback(span, closed)),
            State::Crowded { .. } if table.range == *span => Reading::Crowded,
            State::Crowded { .. } | State::Loading { .. } => Reading::Gone,
        }
    }

    /// Drops the tables that no span uses, and those that have been crowded for long enough.
    pub(in crate::feed) fn sweep(&mut self, now: Moment) {
        let has_ended = |table: &Table| match table.state {
            State::Crowded { until } => until <= now,
            _ => Arc::strong_count(&table.users) == 1,
        };
        let ended = self.tables.iter().filter(|(_, table)| has_ended(table));
        let ended: Vec<TableId> = ended.map(|(id, _)| *id).collect();
        for id in ended {
            self.remove(id);
        }
    }

    /// Drops all tables, because they will miss changes.
    pub(in crate::feed) fn clear(&mut self) {
        // Ids are never reused, since a load may still be running.
        *self = Self {
            last_id: self.last_id,
            ..Self::new(self.bytes_max)
        };
    }

    fn enforce_limit(&mut self, now: Moment) {
        while self.bytes > self.bytes_max
            && let Some((id, _)) = self.tables.iter().max_by_key(|(_, table)| table.bytes)
        {
            self.crowd(*id, now);
        }
    }

    fn crowd(&mut self, id: TableId, now: Moment) {
        if let Some(table) = self.tables.get_mut(&id) {
            table.state = State::Crowded {
                until: now.after(CROWDED_TIME),
            };
            table.locks.clear();
            self.bytes -= std::mem::take(&mut table.bytes);
        }
    }

    fn remove(&mut self, id: TableId) {
        if let Some(table) = self.tables.remove(&id) {
            self.by_range.remove(&range_key(table.kind, &table.range));
            self.bytes -= table.bytes;
        }
    }
}
