//! The queue from the Raft workers to one apply thread.
//!
//! Workers never block on it, so slow apply cannot delay their heartbeats. The entries of a region
//! are coalesced into one task. Beyond a byte budget, a task keeps only its last index, and apply
//! reads the entries back from the log:
//!
//! ```text
//! task of a region    entries 7 8 9 | in the log: 10 … 31    callers of 8, 12, 31
//! ```
//!
//! The number of tasks is bounded by regions and barriers, and the number of callers by admission
//! control.
//!
//! Followers submit large tasks, often many on the same heartbeat. Tasks with waiting clients
//! therefore have their own lane, and the two lanes alternate. A large task without clients is
//! applied in slices, round-robin with the others.
//!
//! A region's tasks keep their order, and a [`Barrier`] runs after everything submitted before it.

use crate::raftstore::snapshot::install::LifecycleTask;
use crate::request::responder::Responder;
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::yadkvpb::LogEntry;

/// Minimum batch size for tasks without clients. Tasks with clients may wait behind one such batch.
const UNAWAITED_BYTES: usize = 64 << 10;
/// That batch grows to this fraction of the queue, so that followers keep up.
const UNAWAITED_DIVISOR: usize = 8;

/// The responders of each entry, in log order. A deque is cheaper to concatenate than a tree, and
/// most tasks have one entry.
pub type Callers = VecDeque<EntryCallers>;

#[derive(Debug)]
pub struct EntryCallers {
    pub index: Index,
    pub responders: Vec<Responder>,
}

/// Committed entries of one region, in order.
#[derive(Debug)]
pub struct ApplyTask {
    pub region: RegionId,
    /// The prefix of the entries that is in memory. It may be empty.
    pub entries: Vec<LogEntry>,
    /// The last index. Entries after [`Self::entries`] are read from the log.
    pub last: Index,
    /// Callers of commands proposed here, by the entry that carries them: one per command, in
    /// order.
    pub responders: Callers,
}

/// An action that runs after all earlier tasks are applied.
#[derive(Debug)]
pub enum Barrier {
    /// Install a snapshot or destroy a peer.
    Lifecycle(LifecycleTask),
    /// The worker has processed the end of the region's lifecycle task.
    Resume(RegionId),
    /// Drop a replica that no longer has a peer.
    Forget(RegionId),
}

impl Barrier {
    /// Returns the region whose shard runs the barrier.
    pub fn region(&self) -> RegionId {
        match self {
            Self::Lifecycle(task) => task.region(),
            Self::Resume(region) | Self::Forget(region) => *region,
        }
    }
}

/// The next unit of work for apply.
#[derive(Debug)]
pub enum Next {
    /// Tasks for one batch.
    Apply(Vec<ApplyTask>),
    Barrier(Barrier),
}

#[derive(Debug)]
pub struct ApplyQueue {
    segments: VecDeque<Segment>,
    memory: Memory,
    /// True if the last batch came from the lane with clients.
    served_clients: bool,
}

/// One queue's use of the byte budget that all queues of a store share.
#[derive(Debug)]
struct Memory {
    own: usize,
    total: Arc<AtomicUsize>,
    total_max: usize,
}

impl Memory {
    fn fits(&self, bytes: usize) -> bool {
        self.total.load(Ordering::Relaxed) + bytes <= self.total_max
    }

    fn charge(&mut self, bytes: usize) {
        self.own += bytes;
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&mut self, bytes: usize) {
        self.own -= bytes;
        self.total.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The tasks before one barrier.
#[derive(Debug, Default)]
struct Segment {
    /// The two lanes: regions whose task arrived with clients, and the others.
    awaited: VecDeque<RegionId>,
    unawaited: VecDeque<RegionId>,
    tasks: IndexMap<RegionId, ApplyTask, FxBuildHasher>,
    barrier: Option<Barrier>,
}

/// Returns the size of an entry for accounting.
pub fn size(entry: &LogEntry) -> usize {
    entry.data.len() + entry.context.len()
}

impl ApplyTask {
    /// Returns `None` if `entries` is empty.
    pub fn new(region: RegionId, entries: Vec<LogEntry>, responders: Callers) -> Option<Self> {
        let last = Index(entries.last()?.index);
        Some(Self {
            region,
            entries,
            last,
            responders,
        })
    }

    /// Takes the responders of an entry. Those of earlier entries may remain if a merge applied
    /// them.
    pub(super) fn take_callers(&mut self, index: Index) -> Vec<Responder> {
        let found = self
            .responders
            .binary_search_by_key(&index, |one| one.index);
        let taken = found.ok().and_then(|at| self.responders.remove(at));
        taken.map(|callers| callers.responders).unwrap_or_default()
    }

    /// Appends the next task. Its entries are evicted if earlier ones have been.
    pub(super) fn join(&mut self, mut later: Self) {
        assert_eq!(self.region, later.region);
        debug_assert!(self.last < later.last, "tasks join in log order");
        // The entries in memory must stay a prefix, because apply reads from the log only after them.
        if self.is_in_memory() {
            self.entries.append(&mut later.entries);
        }
        self.last = later.last;
        self.responders.append(&mut later.responders);
    }

    /// Shortens a task without clients to about `bytes_max`, keeping at least one entry. Returns
    /// the remainder, if more entries are in memory.
    fn split_off(&mut self, bytes_max: usize) -> Option<Self> {
        if !self.responders.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let fills = |entry: &LogEntry| {
            bytes += size(entry);
            bytes >= bytes_max
        };
        let last = self.entries.iter().position(fills)?;
        (last + 1 < self.entries.len()).then(|| Self {
            region: self.region,
            last: std::mem::replace(&mut self.last, Index(self.entries[last].index)),
            entries: self.entries.split_off(last + 1),
            responders: Callers::new(),
        })
    }

    fn is_in_memory(&self) -> bool {
        let last = self.entries.last();
        last.is_some_and(|entry| entry.index == self.last.0)
    }

    /// Drops the in-memory entries. Apply reads them back from the log.
    pub(super) fn evict_entries(&mut self) {
        self.entries = Vec::new();
    }

    /// Bytes of the entries in memory.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(size).sum()
    }
}

impl Segment {
    fn enqueue(&mut self, task: &ApplyTask) {
        if task.responders.is_empty() {
            self.unawaited.push_back(task.region)
        } else {
            self.awaited.push_back(task.region)
        }
    }
}

impl ApplyQueue {
    /// Creates a queue that keeps up to `bytes_max` of entries in memory.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            segments: VecDeque::new(),
            memory: Memory {
                own: 0,
                total: Arc::default(),
                total_max: bytes_max,
            },
            served_clients: false,
        }
    }

    /// Creates an empty queue that shares this one's budget.
    pub fn sibling(&self) -> Self {
        let mut sibling = Self::new(self.memory.total_max);
        sibling.memory.total = self.memory.total.clone();
        sibling
    }

    /// Bytes of entries in memory.
    pub fn bytes(&self) -> usize {
        self.memory.own
    }

    /// Returns the number of tasks.
    pub fn len(&self) -> usize {
        self.segments.iter().map(|one| one.tasks.len()).sum()
    }

    /// Returns the number of tasks with evicted entries.
    pub fn evicted(&self) -> usize {
        let tasks = self.segments.iter().flat_map(|one| one.tasks.values());
        tasks.filter(|task| !task.is_in_memory()).count()
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Adds committed entries.
    pub fn add(&mut self, tasks: impl IntoIterator<Item = ApplyTask>) {
        for mut task in tasks {
            let mut bytes = task.bytes();
            let full = !self.memory.fits(bytes);
            let segment = self.open();
            let waiting = segment.tasks.get_mut(&task.region);
            // Nothing is lost: these entries are in the log, which is truncated only below the applied index.
            if full
                || waiting
                    .as_ref()
                    .is_some_and(|before| !before.is_in_memory())
            {
                task.evict_entries();
                bytes = 0;
            }
            match waiting {
                Some(before) => before.join(task),
                None => {
                    segment.enqueue(&task);
                    segment.tasks.insert(task.region, task);
                }
            }
            self.memory.charge(bytes);
        }
    }

    /// Requeues unapplied tasks behind the other regions. Call this before the next [`Self::next`].
    pub fn requeue(&mut self, tasks: Vec<ApplyTask>) {
        if !tasks.is_empty() && self.segments.is_empty() {
            self.segments.push_front(Segment::default());
        }
        for mut task in tasks {
            if !self.memory.fits(task.bytes()) {
                task.evict_entries();
            }
            // These tasks were submitted before any barrier that is still queued.
            let segment = self
                .segments
                .front_mut()
                .expect("invariant: one was pushed if there was none");
            match segment.tasks.swap_remove(&task.region) {
                Some(later) => {
                    // Newer entries of the region arrived meanwhile. They go behind the requeued ones, and
                    // their place in a lane is reused.
                    self.memory.release(later.bytes());
                    task.join(later);
                }
                None => segment.enqueue(&task),
            }
            self.memory.charge(task.bytes());
            segment.tasks.insert(task.region, task);
        }
    }

    /// Adds a barrier behind all queued tasks.
    pub fn push_barrier(&mut self, barrier: Barrier) {
        self.open().barrier = Some(barrier);
    }

    /// The segment that tasks go into.
    fn open(&mut self) -> &mut Segment {
        if self
            .segments
            .back()
            .is_none_or(|last| last.barrier.is_some())
        {
            self.segments.push_back(Segment::default());
        }
        self.segments
            .back_mut()
            .expect("invariant: one was pushed if there was none")
    }

    /// Takes at least one task and about `bytes_max` of in-memory entries, or the barrier that is
    /// due.
    pub fn next(&mut self, bytes_max: usize) -> Option<Next> {
        let segment = self.segments.front_mut()?;
        self.served_clients =
            !segment.awaited.is_empty() && (!self.served_clients || segment.unawaited.is_empty());
        let slice = UNAWAITED_BYTES.max(self.memory.own / UNAWAITED_DIVISOR);
        let (lane, bytes_max) = if self.served_clients {
            (&mut segment.awaited, bytes_max)
        } else {
            (&mut segment.unawaited, bytes_max.min(slice))
        };
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some(mut task) = lane
                .pop_front()
                .and_then(|region| segment.tasks.swap_remove(&region))
            else {
                break;
            };
            if let Some(rest) = task.split_off(bytes_max) {
                lane.push_back(rest.region);
                segment.tasks.insert(rest.region, rest);
            }
            bytes += task.bytes();
            taken.push(task);
        }
        self.memory.release(bytes);
        if !taken.is_empty() {
            if segment.tasks.is_empty() && segment.barrier.is_none() {
                self.segments.pop_front();
            }
            return Some(Next::Apply(taken));
        }
        assert!(
            segment.tasks.is_empty(),
            "a barrier runs after all earlier tasks"
        );
        let barrier = self.segments.pop_front()?.barrier?;
        Some(Next::Barrier(barrier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::responder::Kind;
    use proptest::prelude::*;
    use yadkv_proto::api::StoreResponse;

    fn entries(range: std::ops::Range<u64>) -> Vec<LogEntry> {
        range
            .map(|index| LogEntry {
                index,
                data: vec![0; 100].into(),
                ..LogEntry::default()
            })
            .collect()
    }

    fn task(region: u64, range: std::ops::Range<u64>) -> ApplyTask {
        ApplyTask::new(RegionId(region), entries(range), Callers::new()).expect("entries")
    }

    fn describe(next: Option<Next>) -> String {
        match next {
            None => "nothing".into(),
            Some(Next::Barrier(barrier)) => format!("{barrier:?}"),
            Some(Next::Apply(tasks)) => {
                let one = |task: &ApplyTask| {
                    let held: Vec<_> = task.entries.iter().map(|entry| entry.index).collect();
                    format!("{}: {held:?} to {}", task.region.0, task.last.0)
                };
                tasks.iter().map(one).collect::<Vec<_>>().join(", ")
            }
        }
    }

    #[test]
    fn entries_beyond_the_bytes_stay_in_the_log() {
        let mut queue = ApplyQueue::new(300);
        queue.add([task(1, 6..8), task(2, 6..7), task(1, 8..10)]);
        queue.add([task(1, 10..11)]);
        assert_eq!((queue.bytes(), queue.len(), queue.evicted()), (300, 2, 1));
        assert_eq!(describe(queue.next(1000)), "1: [6, 7] to 10, 2: [6] to 6");
        assert_eq!(queue.bytes(), 0);
        queue.add([task(1, 11..13)]);
        assert_eq!(describe(queue.next(1000)), "1: [11, 12] to 12");
        assert_eq!(describe(queue.next(1000)), "nothing");
        assert!(queue.is_empty());
    }

    #[test]
    fn siblings_share_one_budget() {
        let mut one = ApplyQueue::new(300);
        let mut other = one.sibling();
        one.add([task(1, 6..9)]);
        other.add([task(2, 6..7)]);
        assert_eq!((one.evicted(), other.evicted()), (0, 1));
        one.next(1000);
        other.add([task(3, 6..9)]);
        assert_eq!(other.bytes(), 300);
    }

    #[test]
    fn regions_take_turns() {
        let mut queue = ApplyQueue::new(1000);
        queue.add([task(2, 6..7), task(1, 6..7)]);
        assert_eq!(describe(queue.next(100)), "2: [6] to 6");
        queue.add([task(2, 7..8)]);
        assert_eq!(describe(queue.next(100)), "1: [6] to 6");
        assert_eq!(describe(queue.next(100)), "2: [7] to 7");
    }

    #[test]
    fn callers_are_found_by_index() {
        let caller = || Responder::new(Kind::RawPut, Box::new(|_: StoreResponse| ()));
        let awaited = |index: u64| ApplyTask {
            responders: [EntryCallers {
                index: Index(index),
                responders: (0..index).map(|_| caller()).collect(),
            }]
            .into(),
            ..task(1, index..index + 2)
        };
        let mut all = awaited(1);
        all.join(awaited(3));
        all.join(awaited(5));
        let taken = [2, 3, 3, 4, 5, 6].map(|index| all.take_callers(Index(index)).len());
        assert_eq!((taken, all.responders.len()), ([0, 3, 0, 0, 5, 0], 1));
    }

    #[test]
    fn clients_wait_for_at_most_one_follower_batch() {
        let awaited = |range: std::ops::Range<u64>| ApplyTask {
            responders: [EntryCallers {
                index: Index(range.start),
                responders: Vec::new(),
            }]
            .into(),
            ..task(9, range)
        };
        let regions = |queue: &mut ApplyQueue| match queue.next(usize::MAX) {
            Some(Next::Apply(tasks)) => tasks.iter().map(|task| task.region.0).collect(),
            _ => Vec::new(),
        };
        let mut queue = ApplyQueue::new(usize::MAX);
        queue.add((1..=4).map(|region| task(region, 6..406)));
        queue.add([awaited(6..7)]);
        assert_eq!(regions(&mut queue), [9]);
        queue.add([awaited(7..8)]);
        assert_eq!(regions(&mut queue), [1, 2]);
        assert_eq!(regions(&mut queue), [9]);
        assert_eq!(regions(&mut queue), [3, 4]);
        queue.add((1..=80).map(|region| task(region, 406..806)));
        assert_eq!(
            regions(&mut queue).len(),
            10,
            "batches grow with the backlog"
        );
    }

    #[test]
    fn tasks_without_clients_are_sliced() {
        let spans = |queue: &mut ApplyQueue| match queue.next(usize::MAX) {
            Some(Next::Apply(tasks)) => {
                let span = |task: &ApplyTask| (task.region.0, task.entries[0].index, task.last.0);
                tasks.iter().map(span).collect()
            }
            _ => Vec::new(),
        };
        let slice = UNAWAITED_BYTES.div_ceil(100) as u64;
        let mut queue = ApplyQueue::new(usize::MAX);
        queue.add([task(1, 1..3 * slice), task(2, 1..3)]);
        assert_eq!(spans(&mut queue), [(1, 1, slice)]);
        assert_eq!(spans(&mut queue), [(2, 1, 2), (1, slice + 1, 2 * slice)]);
        let mut awaited = task(1, 3 * slice..5 * slice);
        awaited.responders.push_back(EntryCallers {
            index: Index(4 * slice),
            responders: Vec::new(),
        });
        queue.add([awaited]);
        let whole = (1, 2 * slice + 1, 5 * slice - 1);
        assert_eq!(spans(&mut queue), [whole], "it now has a client");
        assert_eq!((queue.bytes(), queue.is_empty()), (0, true));
    }

    #[test]
    fn requeued_entries_precede_later_ones() {
        let mut queue = ApplyQueue::new(1000);
        queue.add([task(1, 6..9), task(2, 6..7)]);
        let Some(Next::Apply(mut tasks)) = queue.next(300) else {
            panic!("a task")
        };
        queue.add([task(1, 9..10)]);
        queue.push_barrier(Barrier::Forget(RegionId(1)));
        tasks[0].entries.remove(0);
        queue.requeue(tasks);
        assert_eq!(describe(queue.next(100)), "2: [6] to 6");
        assert_eq!(describe(queue.next(300)), "1: [7, 8, 9] to 9");
        assert_eq!(describe(queue.next(100)), "Forget(RegionId(1))");
        assert!(queue.is_empty());
    }

    #[test]
    fn barriers_keep_their_order() {
        let mut queue = ApplyQueue::new(1000);
        queue.push_barrier(Barrier::Resume(RegionId(9)));
        queue.add([task(1, 6..7)]);
        queue.push_barrier(Barrier::Forget(RegionId(1)));
        queue.add([task(1, 7..8)]);
        assert_eq!(describe(queue.next(1000)), "Resume(RegionId(9))");
        assert_eq!(describe(queue.next(1000)), "1: [6] to 6");
        assert_eq!(describe(queue.next(1000)), "Forget(RegionId(1))");
        assert_eq!(describe(queue.next(1000)), "1: [7] to 7");
    }

    proptest! {
        #[test]
        fn every_region_gets_all_indexes_in_order(
            steps in proptest::collection::vec((0_u64..4, 1_u64..5, 0_usize..600), 1..60),
            bytes_max in 0_usize..2000,
        ) {
            let mut queue = ApplyQueue::new(bytes_max);
            let (mut given, mut taken) = ([0_u64; 4], [0_u64; 4]);
            // Applies a batch, and requeues each task's entries beyond its first two.
            let take = |queue: &mut ApplyQueue, bytes: usize, taken: &mut [u64; 4]| {
                let Some(Next::Apply(mut tasks)) = queue.next(bytes) else { return false };
                let mut rest = Vec::new();
                for task in &mut tasks {
                    if task.entries.len() > 2 {
                        rest.push(ApplyTask {
                            region: task.region,
                            entries: task.entries.split_off(2),
                            last: task.last,
                            responders: Callers::new(),
                        });
                        task.last = Index(task.entries[1].index);
                    }
                }
                queue.requeue(rest);
                for task in tasks {
                    let applied = &mut taken[task.region.0 as usize];
                    for entry in &task.entries {
                        *applied += 1;
                        assert_eq!(entry.index, *applied, "in order, without a hole");
                    }
                    assert!(task.last.0 >= *applied);
                    *applied = task.last.0;
                }
                true
            };
            for (region, count, batch) in steps {
                let first = given[region as usize] + 1;
                let mut task = task(region, first..first + count);
                if batch % 2 == 0 {
                    task.responders.push_back(EntryCallers { index: Index(first), responders: Vec::new() });
                }
                queue.add([task]);
                given[region as usize] += count;
                prop_assert!(queue.bytes() <= bytes_max);
                if batch < 300 {
                    take(&mut queue, batch + 1, &mut taken);
                }
            }
            while take(&mut queue, 200, &mut taken) {}
            prop_assert_eq!(given, taken);
            prop_assert_eq!((queue.bytes(), queue.is_empty()), (0, true));
        }
    }
}
