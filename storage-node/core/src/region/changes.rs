//! The queue through which apply passes its changes to the [feed](crate::feed).
//!
//! Apply collects changes only while the store has a watch, and publishes them after it has written
//! them. It never waits: if the queue exceeds [`BYTES_MAX`], a gap replaces its contents.

use bytes::Bytes;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

pub const BYTES_MAX: usize = 64 << 20;

/// A change of one stored key, or of a range that starts there.
#[derive(Debug)]
pub struct KeyChange {
    pub kind: DataKind,
    pub key: Bytes,
    /// The stamp of the command. It rises for each key, also across splits and merges.
    pub stamp: Ts,
    pub effect: Effect,
}

#[derive(Debug)]
pub enum Effect {
    /// A raw put or delete.
    Raw {
        value: Option<Bytes>,
        expires_ms: Option<u64>,
    },
    /// A new MVCC version and the one that it supersedes, as they are stored.
    Commit {
        version: Bytes,
        previous: Option<Bytes>,
    },
    /// A lock as it is stored, or its removal.
    Lock(Option<Bytes>),
    DeleteRange {
        end: Bytes,
    },
    /// The range has changed in a way that the queue does not describe.
    Gap {
        end: Bytes,
    },
}

impl KeyChange {
    fn bytes(&self) -> usize {
        let length = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let content = match &self.effect {
            Effect::Raw { value, .. } | Effect::Lock(value) => length(value),
            Effect::Commit { version, previous } => version.len() + length(previous),
            Effect::DeleteRange { end } | Effect::Gap { end } => end.len(),
        };
        size_of::<Self>() + self.key.len() + content
    }
}

fn gaps(range: &KeyRange) -> Vec<KeyChange> {
    let gap = |kind| KeyChange {
        kind,
        key: range.start.clone(),
        // No span may take this gap for something that its scan has covered.
        stamp: Ts::MAX,
        effect: Effect::Gap {
            end: range.end.clone(),
        },
    };
    DataKind::ALL.map(gap).into()
}

#[derive(Default)]
pub struct ChangeQueue {
    is_active: AtomicBool,
    /// The number of apply batches in progress that collect nothing.
    silent_batches: AtomicUsize,

    queued: Mutex<Queued>,
    notify: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct Queued {
    changes: Vec<KeyChange>,
    bytes: usize,
}

/// The changes of one apply batch.
pub struct Collector {
    queue: Arc<ChangeQueue>,
    /// `None` if the store had no watch when the batch began.
    pub changes: Option<Vec<KeyChange>>,
}

impl ChangeQueue {
    fn queued(&self) -> MutexGuard<'_, Queued> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the function that wakes the feed. It must not block.
    pub fn on_change(&self, notify: impl Fn() + Send + Sync + 'static) {
        self.notify.get_or_init(|| Box::new(notify));
    }

    pub fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, SeqCst);
    }

    /// Returns whether every change that a later engine snapshot lacks will be published.
    pub fn is_complete(&self) -> bool {
        self.is_active.load(SeqCst) && self.silent_batches.load(SeqCst) == 0
    }

    /// Begins an apply batch.
    pub fn collector(self: &Arc<Self>) -> Collector {
        // The batch is counted first, so either it sees the activation or the feed sees the batch.
        self.silent_batches.fetch_add(1, SeqCst);
        let changes = self.is_active.load(SeqCst).then(Vec::new);
        self.silent_batches
            .fetch_sub(changes.is_some().into(), SeqCst);
        Collector {
            queue: self.clone(),
            changes,
        }
    }

    /// Reports that a range's data has been replaced.
    pub fn interrupt(&self, range: &KeyRange) {
        // Without a watch there is no span or lock table to end, and a later scan finds the new data.
        if self.is_active.load(SeqCst) {
            self.push(gaps(range));
        }
    }

    fn push(&self, mut changes: Vec<KeyChange>) {
        let bytes: usize = changes.iter().map(KeyChange::bytes).sum();
        let mut queued = self.queued();
        let was_empty = queued.changes.is_empty();
        if queued.bytes > BYTES_MAX {
            // The gap ends every live span, and their clients then get the dropped changes from the history.
            *queued = Queued {
                changes: gaps(&KeyRange::default()),
                bytes: 0,
            };
        }
        queued.changes.append(&mut changes);
        queued.bytes += bytes;
        drop(queued);
        if let Some(notify) = self.notify.get().filter(|_| was_empty) {
            notify();
        }
    }

    /// Removes all changes, in the order in which they were applied.
    pub fn take(&self) -> Vec<KeyChange> {
        std::mem::take(&mut *self.queued()).changes
    }
}

impl Collector {
    /// Publishes the changes. Call this after writing the batch, and before reporting its progress.
    pub fn publish(mut self) {
        if let Some(changes) = self.changes.as_mut().filter(|changes| !changes.is_empty()) {
            self.queue.push(std::mem::take(changes));
        }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.queue
            .silent_batches
            .fetch_sub(self.changes.is_none().into(), SeqCst);
    }
}

impl fmt::Debug for ChangeQueue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ChangeQueue({})", self.queued().changes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_from_before_the_first_watch_delays_it() {
        let queue = Arc::new(ChangeQueue::default());
        let early = queue.collector();
        queue.set_active(true);
        let late = queue.collector();
        assert!(!queue.is_complete() && late.changes.is_some());
        early.publish();
        assert!(queue.is_complete());
    }

    #[test]
    fn an_overflow_becomes_a_gap_in_all_keys() {
        let (queue, key) = (ChangeQueue::default(), Bytes::from(vec![0; 1 << 20]));
        for stamp in 0..100 {
            queue.push(vec![KeyChange {
                kind: DataKind::TxnV2Data,
                key: key.clone(),
                stamp: Ts(stamp),
                effect: Effect::Lock(None),
            }]);
        }
        let changes = queue.take();
        assert!(changes.iter().map(KeyChange::bytes).sum::<usize>() < BYTES_MAX);
        assert!(
            changes[0].key.is_empty()
                && matches!(&changes[0].effect, Effect::Gap { end } if end.is_empty())
        );
    }
}
