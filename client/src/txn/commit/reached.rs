//! Tracks the keys that a commit's prewrites have locked or may still lock.
//!
//! Only those need a rollback. A rollback record costs its key a Raft round, so the losers of a conflict would
//! otherwise slow a hot key down more than its winners do.

use crate::planted::{self, Planted};
use bytes::Bytes;
use std::sync::atomic::{AtomicU32, Ordering};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::Mutation;

pub(super) struct ReachedKeys {
    /// The transaction's keys, in order.
    keys: Vec<Bytes>,
    /// For each key, the number of prewrites that are not known to have failed.
    prewrites: Vec<AtomicU32>,
}

impl ReachedKeys {
    pub(super) fn new(keys: Vec<Bytes>) -> Self {
        debug_assert!(keys.is_sorted());
        let prewrites = keys.iter().map(|_| AtomicU32::new(0)).collect();
        Self { keys, prewrites }
    }

    pub(super) fn all(&self) -> &[Bytes] {
        &self.keys
    }

    fn counters<'a>(&'a self, mutations: &'a [Mutation]) -> impl Iterator<Item = &'a AtomicU32> {
        let indexes = mutations
            .iter()
            .filter_map(|one| self.keys.binary_search(&one.key).ok());
        indexes.map(|index| &self.prewrites[index])
    }

    /// Counts a prewrite before it is sent. If its call is dropped or its response is lost, it stays counted.
    pub(super) fn on_sending(&self, mutations: &[Mutation]) {
        for counter in self.counters(mutations) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes back a prewrite that was not executed, or that a store has refused. Either locks none of its keys.
    pub(super) fn on_known(&self, mutations: &[Mutation], response: Option<&StoreResponse>) {
        let has_failed = match response {
            Some(StoreResponse::KvPrewrite(response)) => !response.errors.is_empty(),
            Some(_) => false,
            None => true,
        };
        if !has_failed {
            return;
        }
        for counter in self.counters(mutations) {
            if planted::is(Planted::LostPrewriteNotRolledBack) {
                counter.store(0, Ordering::Relaxed);
            } else {
                counter.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether a prewrite may have locked a key.
    pub(super) fn has(&self, key: &Bytes) -> bool {
        let index = self.keys.binary_search(key);
        index.is_ok_and(|index| self.prewrites[index].load(Ordering::Relaxed) > 0)
    }

    /// Returns the keys that a prewrite may have reached, and those for which `is_locked` holds.
    pub(super) fn to_roll_back(&self, is_locked: impl Fn(&Bytes) -> bool) -> Vec<Bytes> {
        let counted = self.keys.iter().zip(&self.prewrites);
        counted
            .filter(|(key, prewrites)| prewrites.load(Ordering::Relaxed) > 0 || is_locked(key))
            .map(|(key, _)| key.clone())
            .collect()
    }
}
