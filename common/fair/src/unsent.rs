//! Bounds the responses that clients have not read yet.
//!
//! A client decides for how long its responses stay, and one of them can exceed a whole budget. Small, medium and large
//! responses therefore have a budget each, and a connection that holds on to its responses is closed:
//!
//! | the connection | is closed after |
//! |---|---|
//! | reads nothing | 2 s while another one lacks room, and otherwise 30 s if the server wants that |
//! | would need more than 10 s for what it holds | 10 s, but only while another one lacks room |

use crate::budget::{Budget, Held, Share};
use crate::client::{Client, Resource};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The largest small response, and the largest medium one. The pages of the SDK are medium.
const SMALL_BYTES_MAX: usize = 64 << 10;
const MEDIUM_BYTES_MAX: usize = 4 << 20;
const CLASSES: usize = 3;

/// The limits of the module's table, in sweeps.
const SILENT_MAX: u32 = 30;
const SILENT_MAX_IF_CONTENDED: u32 = 2;
const SLOW_MAX_IF_CONTENDED: u32 = 10;
const DRAIN_MAX: u64 = 10;
/// A connection that takes less than this between two sweeps is silent. It may still answer pings.
const PROGRESS_BYTES_MIN: u64 = 1024;

/// The unsent responses of a server.
#[derive(Debug)]
pub struct Unsent {
    budgets: [Budget; CLASSES],
    /// One for each open connection.
    readers: Mutex<Vec<Reader>>,
    silent_max: u32,
}

/// The unsent responses of one connection.
#[derive(Debug)]
pub struct Outbox {
    client: Client,
    classes: [Class; CLASSES],
}

/// A connection's responses of one size.
#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) share: Share,
    /// Whether it has lacked room since the last sweep.
    was_refused: AtomicBool,
    /// The size of the responses that wait for room.
    pub(crate) waiting: AtomicUsize,
    /// The part of the share that is for responses which do not exist yet.
    pub(crate) reserved: AtomicUsize,
    /// The bytes that it keeps in memory, but which count towards another share.
    pub(crate) pinned: AtomicUsize,
}

impl Class {
    fn unread(&self) -> usize {
        let held = self.share.held() + self.pinned.load(Ordering::Relaxed);
        held.saturating_sub(self.reserved.load(Ordering::Relaxed))
    }

    fn take_lack_of_room(&self) -> bool {
        self.was_refused.swap(false, Ordering::Relaxed) || self.waiting.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn note_refusal(&self) {
        self.was_refused.store(true, Ordering::Relaxed);
        self.share.note_held_back(Resource::Responses);
    }
}

/// A connection's pace, as of the last sweep.
#[derive(Debug)]
struct Reader {
    outbox: Weak<Outbox>,
    sent_bytes: u64,
    /// The numbers of consecutive sweeps that have found it so.
    silent: u32,
    slow: u32,
}

impl Unsent {
    /// The time between the calls of [`Self::sweep`].
    pub const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

    /// Medium and large responses get `bytes_max` each, and small ones a quarter of that.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            budgets: [bytes_max / 4, bytes_max, bytes_max].map(Budget::new),
            readers: Mutex::default(),
            silent_max: SILENT_MAX,
        }
    }

    /// All responses together get `bytes_max`, and a connection that is in nobody's way may be silent for ever.
    pub fn patient(bytes_max: usize) -> Self {
        Self {
            silent_max: u32::MAX,
            ..Self::new(bytes_max / 9 * 4)
        }
    }

    pub fn open(&self, client: &Client) -> Arc<Outbox> {
        let outbox = Arc::new(Outbox {
            client: client.clone(),
            classes: self.budgets.each_ref().map(|budget| Class {
                share: budget.share(client),
                was_refused: AtomicBool::default(),
                waiting: AtomicUsize::default(),
                reserved: AtomicUsize::default(),
                pinned: AtomicUsize::default(),
            }),
        });
        self.readers.lock().push(Reader {
            outbox: Arc::downgrade(&outbox),
            sent_bytes: client.sent_bytes(),
            silent: 0,
            slow: 0,
        });
        outbox
    }

    /// Returns the bytes of all connections.
    pub fn held(&self) -> usize {
        self.budgets.iter().map(Budget::held).sum()
    }

    /// Closes the connections that hold on to their responses.
    pub fn sweep(&self) {
        let mut readers = self.readers.lock();
        let mut is_contended = [false; CLASSES];
        readers.retain_mut(|reader| {
            let Some(outbox) = reader.outbox.upgrade() else {
                return false;
            };
            reader.measure(&outbox);
            for (is_contended, class) in is_contended.iter_mut().zip(&outbox.classes) {
                // A slow reader that lacks room is only waiting for itself.
                *is_contended |= class.take_lack_of_room() && reader.slow == 0;
            }
            true
        });
        for reader in readers.iter().filter(|reader| reader.slow > 0) {
            let Some(outbox) = reader.outbox.upgrade() else {
                continue;
            };
            let mut classes = outbox.classes.iter().zip(is_contended);
            let is_in_the_way =
                classes.any(|(class, is_contended)| is_contended && class.unread() > 0);
            let reason = if reader.silent >= self.silent_max
                || (is_in_the_way && reader.silent >= SILENT_MAX_IF_CONTENDED)
            {
                "it does not read its responses"
            } else if is_in_the_way && reader.slow >= SLOW_MAX_IF_CONTENDED {
                "it reads its responses slowly, and others need their memory"
            } else {
                continue;
            };
            outbox.client.note_held_back(Resource::Responses);
            outbox.client.close(reason);
        }
    }
}

impl Reader {
    fn measure(&mut self, outbox: &Outbox) {
        let sent_bytes = outbox.client.sent_bytes();
        let progress = sent_bytes - std::mem::replace(&mut self.sent_bytes, sent_bytes);
        let held: usize = outbox.classes.iter().map(Class::unread).sum();
        let is_slow = held as u64 > progress * DRAIN_MAX;
        let is_silent = is_slow && progress < PROGRESS_BYTES_MIN;
        self.slow = if is_slow { self.slow + 1 } else { 0 };
        self.silent = if is_silent { self.silent + 1 } else { 0 };
    }
}

impl Outbox {
    pub(crate) fn class(&self, bytes: usize) -> &Class {
        &self.classes[usize::from(bytes > SMALL_BYTES_MAX) + usize::from(bytes > MEDIUM_BYTES_MAX)]
    }

    /// Returns whether [`Self::try_hold`] would succeed now. The caller gives up its response otherwise.
    pub fn check_room(&self, bytes: usize) -> bool {
        let has_room = self.class(bytes).share.has_room_for(bytes);
        if !has_room {
            self.class(bytes).note_refusal();
        }
        has_room
    }

    /// Counts a response that may be refused instead.
    pub fn try_hold(&self, bytes: usize) -> Option<Held> {
        let held = self.class(bytes).share.try_take(bytes);
        if held.is_none() {
            self.class(bytes).note_refusal();
        }
        held
    }

    /// Counts a response that must be sent.
    pub fn hold(&self, bytes: usize) -> Held {
        self.class(bytes).share.force(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ClientId;

    const MIB: usize = 1 << 20;

    /// Returns the sweep that closes a connection with a response of 60 MiB, if one of 50 does.
    fn closing_sweep(bytes_per_sweep: usize, other_wants: usize) -> Option<u32> {
        let unsent = Unsent::new(16 * MIB);
        let [reader, other] = [1, 2].map(|id| Client::new(ClientId(id)));
        let [outbox, others] = [&reader, &other].map(|client| unsent.open(client));
        let _response = outbox.hold(60 * MIB);
        (1..=50).find(|_| {
            reader.note_sent(bytes_per_sweep);
            assert!(!outbox.check_room(60 * MIB));
            assert_eq!(
                others.check_room(other_wants),
                other_wants <= MEDIUM_BYTES_MAX
            );
            unsent.sweep();
            assert_eq!(other.close_reason(), None);
            reader.close_reason().is_some()
        })
    }

    #[test]
    fn a_connection_is_closed_only_if_it_is_silent_or_slow_and_in_the_way() {
        assert_eq!(closing_sweep(17, MIB), Some(SILENT_MAX));
        assert_eq!(closing_sweep(17, 60 * MIB), Some(SILENT_MAX_IF_CONTENDED));
        assert_eq!(closing_sweep(MIB, MIB), None);
        assert_eq!(closing_sweep(MIB, 60 * MIB), Some(SLOW_MAX_IF_CONTENDED));
        assert_eq!(closing_sweep(10 * MIB, 60 * MIB), None);
    }
}
