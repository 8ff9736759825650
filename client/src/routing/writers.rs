//! The ids with which a store recognises the copies of a raw write.
//!
//! A call borrows a **writer**, a random number that no other call uses meanwhile, and takes the next sequence number. A
//! store therefore has to remember only each writer's last write. The id also has a time, up to which a store refuses
//! the ids that it may have forgotten.
//!
//! There are no ids until PD has said that the stores understand them. TiKV would ignore an id, and execute every copy.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use xxhash_rust::xxh3::xxh3_64_with_seed;
use yadkv_proto::extensionpb::WriteId;
use yadkv_proto::time::Moment;

/// Further writers are discarded when their calls end.
const IDLE_MAX: usize = 65_536;

/// The writers of one client.
#[derive(Default)]
pub(crate) struct Writers {
    state: Mutex<State>,
    /// Tells each request without the lock that the state has a clock.
    has_seen_yadkv: AtomicBool,
}

#[derive(Default)]
struct State {
    /// `None` before the first region lookup, and on TiKV.
    clock: Option<Clock>,
    next_writer: u64,
    idle: Vec<u64>,
    last_sequence: u64,
}

/// An estimate of the cluster's time. A wrong one costs a write another round trip, and no safety.
#[derive(Clone, Copy)]
struct Clock {
    ms: u64,
    at: Moment,
}

impl Clock {
    fn ms_at(self, now: Moment) -> u64 {
        self.ms
            .saturating_add(now.since(self.at).as_millis() as u64)
    }
}

impl Writers {
    /// Records that the stores understand ids, unless that is known. `ms` is PD's clock.
    pub(super) fn start(&self, ms: u64, now: Moment, random: impl FnOnce() -> u64) {
        let mut state = self.state.lock();
        if state.clock.is_none() {
            state.clock = Some(Clock { ms, at: now });
            // Two clients with the same writers would suppress each other's writes. The clocks keep them apart even
            // if an application's runtime has poor randomness.
            let clocks = [ms.to_le_bytes(), now.0.to_le_bytes()];
            state.next_writer = xxh3_64_with_seed(clocks.as_flattened(), random());
            self.has_seen_yadkv.store(true, Ordering::Release);
        }
    }

    /// Returns whether a region lookup has shown that the cluster is one of yadkv, and not of TiKV.
    pub(crate) fn has_seen_yadkv(&self) -> bool {
        self.has_seen_yadkv.load(Ordering::Acquire)
    }

    /// Returns the id of a new write, or `None` if a store may not understand it.
    pub(super) fn ticket(self: &Arc<Self>, now: Moment, is_part: bool) -> Option<Ticket> {
        let mut state = self.state.lock();
        let issued_ms = state.clock?.ms_at(now);
        let writer = state.idle.pop().unwrap_or_else(|| {
            state.next_writer = state.next_writer.wrapping_add(1);
            state.next_writer
        });
        state.last_sequence += 1;
        Some(Ticket {
            id: WriteId {
                writer,
                sequence: state.last_sequence,
                issued_ms,
                is_part,
            },
            has_lost_copy: false,
            loan: Arc::new(Loan {
                writers: self.clone(),
                writer,
            }),
        })
    }
}

/// The id of a write in progress.
#[derive(Clone)]
pub(super) struct Ticket {
    pub(super) id: WriteId,
    /// True if a request with this id has got no definite response. The write must then keep the id.
    pub(super) has_lost_copy: bool,
    loan: Arc<Loan>,
}

impl Ticket {
    /// Replaces the id with one of the time that a store has demanded, and sets the client's clock to it.
    pub(super) fn reissue(&mut self, issued_ms: u64, now: Moment) {
        let mut state = self.loan.writers.state.lock();
        state.clock = Some(Clock {
            ms: issued_ms,
            at: now,
        });
        state.last_sequence += 1;
        self.id.sequence = state.last_sequence;
        self.id.issued_ms = issued_ms;
        self.has_lost_copy = false;
    }
}

/// Returns a writer when its call ends or is cancelled.
struct Loan {
    writers: Arc<Writers>,
    writer: u64,
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut state = self.writers.state.lock();
        if state.idle.len() < IDLE_MAX {
            state.idle.push(self.writer);
        }
    }
}
