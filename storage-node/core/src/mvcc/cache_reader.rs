//! A cache-only reader for threads that must not block on disk I/O.
//!
//! It is not a real snapshot. The caller must hold the latches of the keys, so that they do not
//! change between lookups.

use bytes::Bytes;
use std::cell::Cell;
use yadkv_engine::{Cached, ColumnFamily, Direction, Engine, Result, Snapshot, Visitor};

/// Serves point lookups from the cache. After a miss, all results must be discarded.
pub(crate) struct CacheReader<'a> {
    engine: &'a dyn Engine,
    misses: Cell<bool>,
}

impl<'a> CacheReader<'a> {
    pub(crate) fn new(engine: &'a dyn Engine) -> Self {
        let misses = Cell::new(false);
        Self { engine, misses }
    }

    /// Returns whether any lookup needed the disk.
    pub(crate) fn has_missed(&self) -> bool {
        self.misses.get()
    }
}

impl Snapshot for CacheReader<'_> {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(match self.engine.get_cached(family, key)? {
            Cached::Found(value) => Some(value),
            Cached::Missing => None,
            Cached::Unknown => {
                self.misses.set(true);
                None
            }
        })
    }

    fn scan(
        &self,
        _family: ColumnFamily,
        _start: &[u8],
        _end: &[u8],
        _direction: Direction,
        _visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.misses.set(true);
        Ok(())
    }
}
