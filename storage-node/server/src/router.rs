//! Routes inputs to the Raft worker that owns their region.
//!
//! Each worker's inbox holds `store.inbox` inputs. When it is full, requests get `ServerIsBusy` and
//! Raft messages are dropped. Messages with entries also have a byte budget, so that a worker with
//! a stalled disk does not accumulate them. All workers share it, so a busy one can use all of it.
//!
//! Results that must neither be lost nor block use the [`Mailbox`], whose size is bounded by the
//! number of regions.

use crossbeam::channel::{Sender, TrySendError};
use indexmap::IndexMap;
use indexmap::map::Entry;
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use yadkv_proto::id::RegionId;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::raftstore::apply::{Progress, SplitPeer};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install::LifecycleDone;

/// An item in a worker's inbox.
#[derive(Debug)]
pub enum Message {
    /// Boxed, because an inbox of unboxed inputs would take megabytes and miss the cache on every
    /// slot.
    Input(Box<Input>),
    /// Check the mailbox and the shutdown flag.
    Wake,
}

impl Message {
    fn of(input: Input) -> Self {
        Self::Input(Box::new(input))
    }

    pub fn input(self) -> Option<Box<Input>> {
        match self {
            Self::Input(input) => Some(input),
            Self::Wake => None,
        }
    }
}

/// Results for a worker that must not be dropped.
#[derive(Debug, Default)]
pub struct Mail {
    /// Apply results, merged by region.
    pub applied: IndexMap<RegionId, Progress, FxBuildHasher>,
    pub split_peers: Vec<SplitPeer>,
    pub lifecycle_done: Vec<LifecycleDone>,
}

/// A worker's reliable results, and its handle to the byte budget of the inboxes.
#[derive(Debug, Default)]
pub struct Mailbox {
    content: Mutex<Mail>,
    /// Bytes of the entries in the Raft messages that wait in any inbox.
    entry_bytes: Arc<AtomicUsize>,
    entry_bytes_max: usize,
    /// Raft messages dropped because the inbox was full.
    dropped: AtomicU64,
}

impl Mailbox {
    /// Creates a mailbox whose inbox admits `entry_bytes_max` of Raft entries.
    pub fn new(entry_bytes_max: usize) -> Self {
        Self {
            entry_bytes_max,
            ..Self::default()
        }
    }

    /// Creates an empty mailbox that shares this one's budget.
    pub fn sibling(&self) -> Self {
        Self {
            entry_bytes: self.entry_bytes.clone(),
            ..Self::new(self.entry_bytes_max)
        }
    }

    /// Reserves bytes for a message. A single message may exceed the budget.
    fn admit(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }
        let before = self.entry_bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = before == 0 || before.saturating_add(bytes) <= self.entry_bytes_max;
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.entry_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Releases the bytes of an input that has left the inbox.
    pub fn taken(&self, input: &Input) {
        if let Input::Raft(envelope) = input {
            self.release(entry_bytes(envelope));
        }
    }

    /// Returns and resets the count of dropped Raft messages.
    pub fn dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }

    pub fn take(&self) -> Mail {
        std::mem::take(&mut *self.content.lock())
    }
}

/// The sending ends of one worker.
#[derive(Debug)]
pub struct WorkerHandle {
    pub sender: Sender<Message>,
    pub mailbox: Arc<Mailbox>,
}

impl WorkerHandle {
    fn wake(&self) {
        // A full inbox wakes the worker as well.
        let _ = self.sender.try_send(Message::Wake);
    }
}

/// Sends inputs to workers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Router {
    workers: Arc<[WorkerHandle]>,
}

impl Router {
    /// A router to these workers, by their number.
    pub fn new(workers: Vec<WorkerHandle>) -> Self {
        Self {
            workers: workers.into(),
        }
    }

    /// Inputs that wait for workers.
    pub fn waiting(&self) -> usize {
        self.workers.iter().map(|handle| handle.sender.len()).sum()
    }

    /// Bytes of entries in Raft messages that wait for workers.
    pub fn incoming_bytes(&self) -> usize {
        self.workers[0].mailbox.entry_bytes.load(Ordering::Relaxed)
    }

    fn owner(&self, region: RegionId) -> usize {
        let owner = Shard::owner(region, self.workers.len() as u64);
        usize::try_from(owner).unwrap_or(0)
    }

    fn worker(&self, region: RegionId) -> &WorkerHandle {
        &self.workers[self.owner(region)]
    }

    /// Sends an input to the owner of a region; a request that finds the inbox full is answered
    /// with ServerIsBusy. Returns whether it was taken.
    pub fn send(&self, region: RegionId, input: Input) -> bool {
        match self.worker(region).sender.try_send(Message::of(input)) {
            Ok(()) => true,
            Err(TrySendError::Full(Message::Input(input))) => {
                input.reject_busy();
                false
            }
            Err(TrySendError::Disconnected(Message::Input(input))) => {
                input.reject_stopping();
                false
            }
            Err(_) => false,
        }
    }

    /// Routes a Raft message, or drops it if the inbox is full.
    pub fn receive(&self, envelope: Envelope) {
        let handle = self.worker(RegionId(envelope.region_id));
        let mailbox = &handle.mailbox;
        let bytes = entry_bytes(&envelope);
        if !mailbox.admit(bytes) {
            mailbox.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let sent = handle.sender.try_send(Message::of(Input::Raft(envelope)));
        if sent.is_err() {
            mailbox.release(bytes);
            mailbox.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends an input to every worker; blocks while an inbox is full.
    pub fn broadcast(&self, mut input: impl FnMut() -> Input) {
        for handle in self.workers.iter() {
            // An error means that the node is stopping.
            let _ = handle.sender.send(Message::of(input()));
        }
    }

    /// Sends an input to a region's worker; blocks while its inbox is full.
    pub fn send_blocking(&self, region: RegionId, input: Input) {
        // An error means that the node is stopping.
        let _ = self.worker(region).sender.send(Message::of(input));
    }

    /// Sends an input to every worker whose inbox is not full.
    pub fn offer(&self, mut input: impl FnMut() -> Input) {
        for handle in self.workers.iter() {
            let _ = handle.sender.try_send(Message::of(input()));
        }
    }

    /// Sends an input to a region's worker unless its inbox is full.
    pub fn offer_to(&self, region: RegionId, input: Input) {
        let _ = self.worker(region).sender.try_send(Message::of(input));
    }

    /// Delivers apply results.
    pub fn applied(&self, results: Vec<Progress>) {
        let mut woken = vec![false; self.workers.len()];
        let share = results.len().div_ceil(self.workers.len());
        for progress in results {
            let region = progress.applied.region;
            let number = self.owner(region);
            let mut mail = self.workers[number].mailbox.content.lock();
            // Results are large, so avoid regrowing the map.
            if mail.applied.is_empty() {
                mail.applied.reserve(share);
            }
            match mail.applied.entry(region) {
                Entry::Occupied(mut earlier) => earlier.get_mut().absorb(progress),
                Entry::Vacant(vacant) => drop(vacant.insert(progress)),
            }
            woken[number] = true;
        }
        self.wake(woken);
    }

    /// Delivers the peers of a split to their workers.
    pub fn start_split_peers(&self, peers: Vec<SplitPeer>) {
        let mut woken = vec![false; self.workers.len()];
        for new in peers {
            let number = self.owner(RegionId(new.region.id));
            let mut mail = self.workers[number].mailbox.content.lock();
            mail.split_peers.push(new);
            woken[number] = true;
        }
        self.wake(woken);
    }

    /// Reports a finished lifecycle task.
    pub fn lifecycle_done(&self, done: LifecycleDone) {
        let handle = self.worker(done.region);
        handle.mailbox.content.lock().lifecycle_done.push(done);
        handle.wake();
    }

    fn wake(&self, woken: Vec<bool>) {
        for (handle, woken) in self.workers.iter().zip(woken) {
            if woken {
                handle.wake();
            }
        }
    }

    /// Returns whether any inbox is more than half full.
    pub fn is_backlogged(&self) -> bool {
        let half = |sender: &Sender<Message>| {
            let capacity = sender.capacity().unwrap_or(usize::MAX);
            sender.len() > capacity / 2
        };
        self.workers.iter().any(|handle| half(&handle.sender))
    }

    pub fn wake_all(&self) {
        self.workers.iter().for_each(WorkerHandle::wake);
    }
}

/// Returns the size of an envelope's entries or region list, for budgets.
pub(crate) fn entry_bytes(envelope: &Envelope) -> usize {
    let message = envelope.message.as_ref();
    let entries = message.iter().flat_map(|message| &message.entries);
    let closing = envelope
        .closing
        .as_ref()
        .map_or(0, |closing| size_of_val(&closing.regions[..]));
    entries.fold(closing, |sum, entry| {
        sum + entry.data.len() + entry.context.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam::channel;
    use yadkv_proto::id::{Index, Term};
    use yadkv_proto::ts::Ts;
    use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};
    use yadkv_storage_core::region::records::ApplyState;

    fn message(bytes: usize) -> Envelope {
        let entry = LogEntry {
            data: vec![0; bytes].into(),
            ..LogEntry::default()
        };
        let message = RaftMessage {
            entries: vec![entry],
            ..RaftMessage::default()
        };
        Envelope {
            region_id: 1,
            message: Some(message),
            ..Envelope::default()
        }
    }

    /// Otherwise the worker would notice only on its next tick.
    #[test]
    fn every_delivery_wakes_the_worker() {
        let (sender, inbox) = channel::bounded(100);
        let router = Router::new(vec![WorkerHandle {
            sender,
            mailbox: Mailbox::new(1000).into(),
        }]);
        let wakes = |way: &dyn Fn()| {
            way();
            inbox.try_recv().is_ok()
        };
        let new = || SplitPeer {
            region: Default::default(),
            origin: Default::default(),
            campaign: false,
            size: Default::default(),
        };
        assert!(wakes(&|| assert!(router.send(RegionId(1), Input::Tick))));
        assert!(wakes(&|| router.receive(message(1))));
        assert!(wakes(&|| router.broadcast(|| Input::Tick)));
        assert!(wakes(&|| router.offer(|| Input::Tick)));
        assert!(wakes(&|| router.offer_to(RegionId(1), Input::Tick)));
        assert!(wakes(&|| router.start_split_peers(vec![new()])));
        assert!(wakes(&|| router.lifecycle_done(LifecycleDone {
            region: RegionId(1)
        })));
        assert!(wakes(&|| router.wake_all()));
        assert!(wakes(&|| router.applied(vec![progress()])));
        assert!(!wakes(&|| router.applied(Vec::new())));
    }

    fn progress() -> Progress {
        Progress {
            applied: ApplyState {
                history: Default::default(),
                region: RegionId(1),
                index: Index(6),
                term: Term(6),
                clock_ms: 0,
                latest_expiry_ms: 0,
                safe_point: Ts::ZERO,
                restored_ts: Ts::ZERO,
                garbage: 0,
                fence: Default::default(),
                latest_issued_ms: 0,
            },
            written: Default::default(),
            expirations: Default::default(),
            deleted: Default::default(),
            consumed: 0,
            changes: Vec::new(),
            truncate: None,
            check: None,
        }
    }

    #[test]
    fn any_worker_can_use_the_whole_budget() {
        let one = Mailbox::new(1000);
        let other = one.sibling();
        assert!(one.admit(500) && one.admit(500));
        assert!(!other.admit(1));
        one.release(1000);
        assert!(other.admit(500) && other.admit(500));
    }

    #[test]
    fn entry_bytes_of_a_stalled_worker_are_bounded() {
        let (sender, inbox) = channel::bounded(100);
        let mailbox = Arc::new(Mailbox::new(1000));
        let router = Router::new(vec![WorkerHandle {
            sender,
            mailbox: mailbox.clone(),
        }]);
        for bytes in [800, 300, 200, 0, 1] {
            router.receive(message(bytes));
        }
        assert_eq!((inbox.len(), mailbox.dropped()), (3, 2), "800, 200 and 0");
        while let Ok(Message::Input(input)) = inbox.try_recv() {
            mailbox.taken(&input);
        }
        router.receive(message(5000));
        assert_eq!((inbox.len(), mailbox.dropped()), (1, 0), "alone");
    }
}
