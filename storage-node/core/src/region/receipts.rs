//! The receipts of raw writes, by which a leader recognises a copy of a write that has been executed.
//!
//! A client has several **writers**, and each makes one write at a time, as in section 6.3 of the Raft dissertation. The
//! store keeps the receipt of each writer's last write, so its memory follows the writes in flight. Apply records the
//! receipts on every replica, and the leader [consults](crate::raftstore::peer) them before it proposes. They belong to
//! the store instead of a region, so that splits and merges need not move them.
//!
//! Receipts are only in memory. Where they may be missing, the store knows the latest `issued_ms` that is affected, and
//! refuses every id up to that time for which it has no receipt:
//!
//! | receipts are missing | for | up to |
//! |---|---|---|
//! | after a restart or a Raft snapshot | the region's keys | the latest time in its apply state |
//! | beyond a principal's share of the memory | that principal | the latest time among the dropped receipts |
//!
//! A client whose other attempts have all been answered then repeats the write with a new id. Safety does not depend on
//! any clock, because all copies of a write carry the same time.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use yadkv_proto::counter::CounterError;
use yadkv_proto::extensionpb::WriteId;
use yadkv_proto::key::KeyRange;

/// The writers are spread over this many locks.
const SHARDS: usize = 64;
/// The principals share 32 MiB equally, but each gets at least 1 MiB. Beyond its share, a principal loses the older half
/// of its receipts.
const SHARD_BYTES: usize = (32 << 20) / SHARDS;
const SHARE_BYTES_MIN: usize = (1 << 20) / SHARDS;
/// The approximate memory of a receipt or a part, without keys and values.
const OVERHEAD_BYTES: usize = 96;
/// A failed compare-and-swap that has found a longer value keeps none.
const VALUE_BYTES_MAX: usize = 1024;
/// Beyond this many gaps, the oldest applies to all keys.
const GAPS_MAX: usize = 256;

/// What a write has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Executed {
    /// All of it. A compare-and-swap has found the expected value.
    Whole,
    /// The parts with these stored keys.
    Parts(Vec<KeyRange>),
    /// Nothing, because the compare-and-swap has found this value.
    NotSwapped(Option<Bytes>),
    /// Nothing, and the value that it has found is too long to keep.
    Void,
    /// An increment has had this result.
    Incremented(Result<i64, CounterError>),
}

impl Executed {
    /// Describes a compare-and-swap that has failed.
    pub fn not_swapped(found: Option<&[u8]>) -> Self {
        if found.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return Self::Void;
        }
        // A slice would keep its whole buffer in memory.
        Self::NotSwapped(found.map(Bytes::copy_from_slice))
    }

    fn bytes(&self) -> usize {
        let of_part = |part: &KeyRange| OVERHEAD_BYTES + part.start.len() + part.end.len();
        match self {
            Self::Parts(parts) => parts.iter().map(of_part).sum(),
            Self::NotSwapped(Some(value)) => value.len(),
            Self::Whole | Self::NotSwapped(None) | Self::Void | Self::Incremented(_) => 0,
        }
    }
}

/// A write that has been applied.
#[derive(Debug)]
pub struct AppliedWrite {
    pub principal: u64,
    pub id: WriteId,
    pub executed: Executed,
}

/// What the store knows of a write.
#[derive(Debug, PartialEq, Eq)]
pub struct Evidence {
    /// The write's receipt. Of its parts, only those in the requested range are listed.
    pub executed: Option<Executed>,
    /// True if the writer has gone on to a later write.
    pub is_superseded: bool,
    /// Receipts with an `issued_ms` up to this one may be missing.
    pub missing_until_ms: u64,
}

#[derive(Debug)]
struct Receipt {
    sequence: u64,
    /// The highest of this writer. The receipt also stands for its earlier writes.
    issued_ms: u64,
    executed: Executed,
}

/// The receipts of one principal in one shard, by writer.
#[derive(Debug, Default)]
struct Ledger {
    recent: BTreeMap<u64, Receipt>,
    recent_bytes: usize,
    /// The previous contents of `recent`, without the writers that have written since.
    older: BTreeMap<u64, Receipt>,
    dropped_until_ms: u64,
}

#[derive(Debug)]
struct Gap {
    range: KeyRange,
    until_ms: u64,
}

#[derive(Debug, Default)]
struct Gaps {
    recent: VecDeque<Gap>,
    everywhere_until_ms: u64,
}

/// The receipts of a store.
#[derive(Debug)]
pub struct Receipts {
    /// The ledgers by principal.
    shards: [Mutex<BTreeMap<u64, Ledger>>; SHARDS],
    gaps: Mutex<Gaps>,
    /// The latest end of any gap. Later writes need not take the lock.
    gaps_until_ms: AtomicU64,
}

impl Default for Receipts {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::default()),
            gaps: Mutex::default(),
            gaps_until_ms: AtomicU64::new(0),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Receipts {
    fn shard(&self, id: &WriteId) -> MutexGuard<'_, BTreeMap<u64, Ledger>> {
        lock(&self.shards[(id.writer % SHARDS as u64) as usize])
    }

    /// Records a write whose data is in the engine.
    pub fn record(&self, write: AppliedWrite) {
        let mut ledgers = self.shard(&write.id);
        let share = (SHARD_BYTES / ledgers.len().max(1)).max(SHARE_BYTES_MIN);
        let ledger = ledgers.entry(write.principal).or_default();
        ledger.record(&write.id, write.executed);
        if ledger.recent_bytes > share / 2 {
            ledger.drop_older_half();
        }
    }

    /// Records that a replica has writes up to `until_ms` which this process has not applied.
    pub fn add_gap(&self, range: KeyRange, until_ms: u64) {
        if until_ms == 0 {
            return;
        }
        let mut gaps = lock(&self.gaps);
        gaps.recent.push_back(Gap { range, until_ms });
        if gaps.recent.len() > GAPS_MAX
            && let Some(oldest) = gaps.recent.pop_front()
        {
            gaps.everywhere_until_ms = gaps.everywhere_until_ms.max(oldest.until_ms);
        }
        self.gaps_until_ms.fetch_max(until_ms, Ordering::SeqCst);
    }

    /// Looks for a write to the region with this range.
    pub fn find(&self, principal: u64, id: &WriteId, range: &KeyRange) -> Evidence {
        let mut evidence = Evidence {
            executed: None,
            is_superseded: false,
            missing_until_ms: 0,
        };
        if id.issued_ms <= self.gaps_until_ms.load(Ordering::SeqCst) {
            let gaps = lock(&self.gaps);
            let overlapping = gaps.recent.iter().filter(|gap| gap.range.overlaps(range));
            let ends = overlapping.map(|gap| gap.until_ms);
            evidence.missing_until_ms = ends.fold(gaps.everywhere_until_ms, u64::max);
        }
        let ledgers = self.shard(id);
        let Some(ledger) = ledgers.get(&principal) else {
            return evidence;
        };
        evidence.missing_until_ms = evidence.missing_until_ms.max(ledger.dropped_until_ms);
        let recent = ledger.recent.get(&id.writer);
        if let Some(receipt) = recent.or_else(|| ledger.older.get(&id.writer)) {
            evidence.is_superseded = receipt.sequence > id.sequence;
            if receipt.sequence == id.sequence {
                evidence.executed = Some(match &receipt.executed {
                    Executed::Parts(parts) => {
                        let inside = parts.iter().filter(|part| part.overlaps(range));
                        Executed::Parts(inside.cloned().collect())
                    }
                    executed => executed.clone(),
                });
            }
        }
        evidence
    }
}

impl Ledger {
    fn record(&mut self, id: &WriteId, executed: Executed) {
        let receipt = self.recent.entry(id.writer).or_insert_with(|| {
            let receipt = self.older.remove(&id.writer).unwrap_or(Receipt {
                sequence: id.sequence,
                issued_ms: 0,
                executed: Executed::Whole,
            });
            self.recent_bytes += OVERHEAD_BYTES + receipt.executed.bytes();
            receipt
        });
        receipt.issued_ms = receipt.issued_ms.max(id.issued_ms);
        // A follower applies its regions in any order.
        if id.sequence < receipt.sequence {
            return;
        }
        self.recent_bytes += executed.bytes();
        match (&mut receipt.executed, executed) {
            (Executed::Parts(known), Executed::Parts(new)) if id.sequence == receipt.sequence => {
                known.extend(new);
            }
            (known, new) => {
                self.recent_bytes -= known.bytes();
                *known = new;
            }
        }
        receipt.sequence = id.sequence;
    }

    fn drop_older_half(&mut self) {
        let dropped = std::mem::replace(&mut self.older, std::mem::take(&mut self.recent));
        self.recent_bytes = 0;
        let times = dropped.values().map(|receipt| receipt.issued_ms);
        self.dropped_until_ms = times.fold(self.dropped_until_ms, u64::max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(writer: u64, sequence: u64, issued_ms: u64) -> WriteId {
        WriteId {
            writer,
            sequence,
            issued_ms,
            is_part: false,
        }
    }

    fn record(receipts: &Receipts, principal: u64, id: WriteId) {
        receipts.record(AppliedWrite {
            principal,
            id,
            executed: Executed::Whole,
        });
    }

    #[test]
    fn a_writer_keeps_only_its_last_receipt_in_any_order_of_apply() {
        let (receipts, all) = (Receipts::default(), KeyRange::default());
        for sequence in [1, 3, 2] {
            record(&receipts, 0, id(7, sequence, 10));
        }
        let find = |sequence| receipts.find(0, &id(7, sequence, 10), &all);
        assert!(find(2).is_superseded);
        assert_eq!(find(3).executed, Some(Executed::Whole));
        assert_eq!((find(4).executed, find(4).is_superseded), (None, false));
        assert_eq!(receipts.find(1, &id(7, 3, 10), &all).executed, None);
    }

    #[test]
    fn a_flood_of_writers_is_bounded_and_costs_only_its_own_principal() {
        let (receipts, all) = (Receipts::default(), KeyRange::default());
        record(&receipts, 1, id(0, 1, 1));
        let flood =
            Vec::from_iter((1..=20_000).map(|number| id(number * SHARDS as u64, 1, number)));
        flood.iter().for_each(|id| record(&receipts, 2, *id));
        let mut kept = 0;
        for id in &flood {
            let evidence = receipts.find(2, id, &all);
            kept += usize::from(evidence.executed.is_some());
            assert_eq!(
                evidence.executed.is_none(),
                id.issued_ms <= evidence.missing_until_ms
            );
        }
        assert!(
            (1000..SHARD_BYTES / OVERHEAD_BYTES).contains(&kept),
            "{kept}"
        );
        let other = receipts.find(1, &id(0, 1, 1), &all);
        assert_eq!(
            (other.executed, other.missing_until_ms),
            (Some(Executed::Whole), 0)
        );
    }

    #[test]
    fn a_gap_covers_its_own_keys_until_there_are_too_many() {
        let receipts = Receipts::default();
        let missing_until = |start: &'static str, end: &'static str| {
            let evidence = receipts.find(0, &id(1, 1, 5), &KeyRange::new(start, end));
            evidence.missing_until_ms
        };
        receipts.add_gap(KeyRange::new("a", "m"), 9);
        assert_eq!([missing_until("f", "z"), missing_until("m", "z")], [9, 0]);
        for _ in 0..GAPS_MAX {
            receipts.add_gap(KeyRange::new("", "a"), 1);
        }
        assert_eq!([missing_until("f", "z"), missing_until("m", "z")], [9, 9]);
    }
}
