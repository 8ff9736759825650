//! Reads values from the stores, through a cache.
//!
//! Missing values are read in the order of the log, so that a request concerns few regions and blocks. Those that lie
//! side by side, as after an import or for a watcher that is behind, are scanned, which is cheaper than looking each up.
//!
//! # Rule
//!
//! The cache is keyed by position, and has only committed rows. Those never change, so nothing is ever invalidated, and
//! every snapshot that has a row gives the same value. A build with debug assertions compares a sample of the hits with
//! the stores.

use crate::error::{Error, Result};
use crate::ids::Position;
use crate::index::Entry;
use crate::limits::LOADING_BYTES_MAX;
use crate::log::Log;
use crate::tasks::until;
use bytes::Bytes;
use event_listener::Event;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use rustc_hash::FxBuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use yadkv_client::{Timestamp, TransactionResult};
use yadkv_fair::{Budget, Client, Share};
use yadkv_planted::{self as planted, Planted};

/// The memory of a cached value apart from its bytes.
const CACHED_BYTES: u64 = 100;
/// The number of the cache's shards. It is fixed, so that evictions do not depend on the machine.
const SHARDS: usize = 8;
/// The part of the cache for values that were read again. The rest keeps new values until their watchers have read them.
const HOT_SHARE: f64 = 0.75;
/// One request to the stores ends with the value that reaches either limit.
const READ_ROWS: usize = 256;
const READ_BYTES: usize = 1 << 20;
/// The requests that one call has in flight.
const READS_MAX: usize = 4;
/// A scan seeks into every file, so it pays only for this many values.
const SCAN_ROWS_MIN: usize = 32;
/// A scan may pass this many positions for each value. A lone writer leaves a deleted head after each of its rows.
const SCAN_POSITIONS_PER_ROW: usize = 2;
/// Once a scan has passed values of this size that nobody wants, the call looks up all further ones.
const SCAN_WASTED_BYTES_MAX: usize = 256 << 10;
/// Smaller loads never wait, so that large lists do not delay gets and watchers.
const COUNTED_BYTES_MIN: usize = 4 << 20;

#[derive(Clone)]
struct BySize;

impl Weighter<Position, Bytes> for BySize {
    fn weight(&self, _: &Position, value: &Bytes) -> u64 {
        CACHED_BYTES + value.len() as u64
    }
}

/// Whether hits are compared. The simulation's checkers must find injected bugs on their own.
const COMPARES: bool = cfg!(debug_assertions) && !planted::ENABLED;

/// A value that the cache has returned.
pub(crate) struct Hit {
    entry: Entry,
    value: Bytes,
}

impl Hit {
    /// Panics if the stores have another value. The cleaner may have deleted the row, and then there is no verdict.
    pub(crate) async fn compare(self, log: &Log, timestamp: Timestamp) {
        let stored = match log.values(timestamp, vec![self.entry.row_key()]).await {
            Ok(mut values) => values.pop().flatten(),
            Err(error) => return tracing::debug!(%error, "cannot compare a cached value"),
        };
        assert!(
            stored.is_none_or(|stored| stored == self.value),
            "a shortcut has changed a result: the cached value at position {} is not the stored one",
            self.entry.version.position
        );
    }
}

pub(crate) struct Values {
    cache: Cache<Position, Bytes, BySize, FxBuildHasher>,
    /// The values that are being read from the stores.
    loads: Share,
    misses: AtomicU64,
    /// The latest hit, until it is taken for a comparison.
    last_hit: Mutex<Option<Hit>>,
    has_hit: Event,
}

impl Values {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .hot_allocation(HOT_SHARE)
            .estimated_items_capacity(bytes_max / 1024 + 1)
            .weight_capacity(bytes_max as u64)
            .build()
            .expect("both capacities are set");
        let lifecycle = DefaultLifecycle::default();
        Self {
            cache: Cache::with_options(options, BySize, FxBuildHasher, lifecycle),
            loads: Budget::new(LOADING_BYTES_MAX).share(&Client::default()),
            misses: AtomicU64::new(0),
            last_hit: Mutex::default(),
            has_hit: Event::new(),
        }
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.weight()
    }

    pub(crate) fn misses(&self) -> u64 {
        self.misses.load(Ordering::Relaxed)
    }

    pub(crate) fn cached(&self, entry: &Entry) -> Option<Bytes> {
        if entry.value_bytes() == 0 {
            return Some(Bytes::new());
        }
        let value = self.cache.get(&entry.version.position)?;
        if COMPARES {
            *self.last_hit.lock() = Some(Hit {
                entry: entry.clone(),
                value: value.clone(),
            });
            self.has_hit.notify(1);
        }
        Some(value)
    }

    /// Waits for a hit to compare. A release has none.
    pub(crate) async fn next_hit(&self) -> Hit {
        until(&self.has_hit, || self.last_hit.lock().take()).await
    }

    /// Caches a copy of a value, and returns it. The value is part of a whole message, which must not be kept alive.
    pub(crate) fn insert(&self, position: Position, value: &[u8]) -> Bytes {
        let copy = Bytes::copy_from_slice(value);
        if !copy.is_empty() {
            self.cache.insert(position, copy.clone());
        }
        copy
    }

    pub(crate) fn remove(&self, position: Position) {
        self.cache.remove(&position);
    }

    /// Returns the entries' values in their order. Their rows must exist at `timestamp`.
    pub(crate) async fn read(
        &self,
        log: &Log,
        timestamp: Timestamp,
        entries: &[&Entry],
    ) -> Result<Vec<Bytes>> {
        let mut values = Vec::with_capacity(entries.len());
        // The places in `entries` whose values the cache lacks.
        let mut missing = Vec::new();
        for (place, entry) in entries.iter().enumerate() {
            let cached = self.cached(entry);
            if cached.is_none() {
                missing.push(place);
            }
            values.push(cached.unwrap_or_default());
        }
        if missing.is_empty() {
            return Ok(values);
        }
        self.misses
            .fetch_add(missing.len() as u64, Ordering::Relaxed);
        missing.sort_unstable_by_key(|place| entries[*place].version.position);
        let mut requests: Vec<Vec<usize>> = Vec::new();
        let mut missing_bytes = 0;
        let mut request_bytes = 0;
        for place in missing {
            match requests.last_mut() {
                Some(last) if last.len() < READ_ROWS && request_bytes < READ_BYTES => {
                    last.push(place)
                }
                _ => {
                    requests.push(vec![place]);
                    request_bytes = 0;
                }
            }
            request_bytes += entries[place].value_bytes();
            missing_bytes += entries[place].value_bytes();
        }
        let _load = if missing_bytes >= COUNTED_BYTES_MIN {
            Some(self.loads.take(missing_bytes).await)
        } else {
            None
        };
        let loader = &Loader {
            log,
            timestamp,
            scans_waste: AtomicBool::new(false),
        };
        let reads = stream::iter(requests).map(|places| async move {
            let wanted = Vec::from_iter(places.iter().map(|place| entries[*place]));
            let found = loader.load(&wanted).await;
            (places, found)
        });
        let mut reads = Box::pin(reads.buffer_unordered(READS_MAX));
        while let Some((places, found)) = reads.next().await {
            let found = found.map_err(|error| Error::Stores(error.to_string()))?;
            for (place, value) in places.into_iter().zip(found) {
                values[place] = self.accept(entries[place], value)?;
            }
        }
        Ok(values)
    }

    fn accept(&self, entry: &Entry, value: Option<Bytes>) -> Result<Bytes> {
        let position = entry.version.position;
        match value {
            Some(value) if value.len() == entry.value_bytes() => {
                self.insert(position, &value);
                Ok(value)
            }
            None if planted::is(Planted::EtcdMissingValueServed) => Ok(Bytes::new()),
            // The index proves that the key exists. A client that saw it absent or empty would act on that.
            _ => {
                let revision = entry.version.put.revision.0;
                let reason = format!(
                    "the value at position {position}, of revision {revision}, is missing or has the wrong size"
                );
                tracing::error!(key = %entry.key.escape_ascii(), "{reason}");
                Err(Error::Corrupt(reason))
            }
        }
    }
}

/// Makes the requests of one call.
struct Loader<'a> {
    log: &'a Log,
    timestamp: Timestamp,
    /// The index does not tell the sizes of the values between the wanted ones, so a scan has to find that out.
    scans_waste: AtomicBool,
}

impl Loader<'_> {
    /// Returns the values of some entries, which are in the order of the log.
    async fn load(&self, entries: &[&Entry]) -> TransactionResult<Vec<Option<Bytes>>> {
        let mut keys = Vec::from_iter(entries.iter().map(|entry| entry.row_key()));
        let mut values = Vec::new();
        if let [first, .., last] = entries
            && entries.len() >= SCAN_ROWS_MIN
            && !self.scans_waste.load(Ordering::Relaxed)
        {
            let rows = (last.version.position.0 - first.version.position.0) as usize + 1;
            if rows <= entries.len() * SCAN_POSITIONS_PER_ROW {
                values = self
                    .log
                    .scan_values(self.timestamp, &keys, rows, SCAN_WASTED_BYTES_MAX)
                    .await?;
                if values.len() == keys.len() {
                    return Ok(values);
                }
                self.scans_waste.store(true, Ordering::Relaxed);
            }
        }
        let rest = keys.split_off(values.len());
        values.extend(self.log.values(self.timestamp, rest).await?);
        Ok(values)
    }
}
