//! The budget that a client's calls share at an overloaded store.
//!
//! Nothing is limited until a store refuses a request for overload. From then on, each kind of call has a **window** of
//! requests in flight to that store. A refusal takes one place away, and [`SUCCESSES_PER_PLACE`] responses add one, so about
//! that many requests succeed for each that is sent in vain. The other calls wait here, where they cost the store nothing.
//! A brief stall of the store refuses all that is in flight, so the refusals of one round trip at most halve the window.
//!
//! The line is served in order, until its oldest call is late. Not all can succeed then, and serving only the oldest would
//! make every call late. Three of four places therefore go to the newest call, and the fourth to the oldest:
//!
//! | load | result |
//! |---|---|
//! | a fixed number of tasks | Each call waits its turn, for at most four times the average. |
//! | more calls per second than the store serves | Most successful calls are quick, and the excess times out unsent. |
//! | after that | New calls are quick at once, and the backlog uses the spare capacity. |
//!
//! Calls that are not late may also exceed the window until they hold half of it, so they need not wait for late ones to end.
//! A call that is under way comes before all others, because giving it up would waste its other requests.

use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_proto::time::Moment;

const SUCCESSES_PER_PLACE: usize = 16;
const PLACES_FIRST: usize = 32;
const PLACES_MIN: usize = 2;
/// One of this many places goes to the oldest call.
const OLDEST_INTERVAL: u64 = 4;
/// A window for which nobody waits ends this long after its last refusal.
const CALM_TIME: Duration = Duration::from_secs(2);

/// A store, and the name of a call.
pub(super) type Key = (u64, &'static str);

/// What decides a call's turn.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) started: Moment,
    pub(super) is_under_way: bool,
}

pub(super) struct Throttle {
    windows: Mutex<BTreeMap<Key, Arc<Mutex<Window>>>>,
    /// Spares the calls the lock while no store is overloaded.
    has_windows: AtomicBool,
    /// The age from which a call is late.
    late_after: Duration,
}

/// The start of a call, and a number that makes it unique.
type Ticket = (Moment, u64);
type Line = BTreeMap<Ticket, oneshot::Sender<Grant>>;

#[derive(Clone, Copy)]
struct Grant {
    is_early: bool,
    round: u64,
}

struct Window {
    /// The size, in units of one success.
    credit: usize,
    /// A round ends with the first refusal of a request that was sent in it.
    round: u64,
    /// Half of the credit at the end of the last round.
    credit_min: usize,
    in_flight: usize,
    /// The requests in flight whose calls were not late at their turn.
    early_in_flight: usize,
    fresh: Line,
    under_way: Line,
    tickets: u64,
    grants: u64,
    late_after: Duration,
    /// The latest time that a call has reported.
    now: Moment,
    refused_at: Moment,
}

/// A request's place in a window, or in its line. Dropping it passes the place on.
pub(super) struct Turn {
    window: Arc<Mutex<Window>>,
    ticket: Ticket,
    granted: oneshot::Receiver<Grant>,
    grant: Option<Grant>,
}

impl Throttle {
    pub(super) fn new(late_after: Duration) -> Self {
        Self {
            windows: Mutex::default(),
            has_windows: AtomicBool::new(false),
            late_after,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.has_windows.load(Ordering::Relaxed)
    }

    /// Returns the number of calls that wait, or `None` without a window.
    pub(super) fn waiting(&self, key: Key) -> Option<usize> {
        let windows = self.windows.lock();
        Some(windows.get(&key)?.lock().waiting())
    }

    /// Joins the line, unless the store is not overloaded.
    pub(super) fn join(&self, key: Key, place: Place, now: Moment) -> Option<Turn> {
        let shared = {
            let mut windows = self.windows.lock();
            if windows.get(&key).is_none_or(|own| own.lock().is_over(now)) {
                windows.retain(|_, window| !window.lock().is_over(now));
                self.has_windows
                    .store(!windows.is_empty(), Ordering::Relaxed);
            }
            windows.get(&key)?.clone()
        };
        let (grant, granted) = oneshot::channel();
        let mut window = shared.lock();
        window.now = window.now.max(now);
        window.tickets += 1;
        let ticket = (place.started, window.tickets);
        if place.is_under_way {
            window.under_way.insert(ticket, grant);
        } else {
            window.fresh.insert(ticket, grant);
        }
        window.grant();
        drop(window);
        Some(Turn {
            window: shared,
            ticket,
            granted,
            grant: None,
        })
    }

    /// Opens a window, or prolongs it, because a request without a turn was refused or is late.
    pub(super) fn begin(&self, key: Key, now: Moment) {
        let mut windows = self.windows.lock();
        let window = windows.entry(key).or_insert_with(|| {
            Arc::new(Mutex::new(Window {
                credit: PLACES_FIRST * SUCCESSES_PER_PLACE,
                round: 0,
                credit_min: 0,
                in_flight: 0,
                early_in_flight: 0,
                fresh: Line::new(),
                under_way: Line::new(),
                tickets: 0,
                grants: 0,
                late_after: self.late_after,
                now,
                refused_at: now,
            }))
        });
        window.lock().refused_at = now;
        self.has_windows.store(true, Ordering::Relaxed);
    }
}

impl Window {
    fn waiting(&self) -> usize {
        self.fresh.len() + self.under_way.len()
    }

    fn is_over(&self, now: Moment) -> bool {
        self.waiting() == 0 && now.since(self.refused_at) >= CALM_TIME
    }

    fn is_late(&self, (started, _): Ticket) -> bool {
        self.now.since(started) >= self.late_after
    }

    fn grant(&mut self) {
        let places = self.credit / SUCCESSES_PER_PLACE;
        while self.in_flight < places
            && let Some((ticket, turn)) = self.next()
        {
            self.grants += 1;
            self.start(ticket, turn);
        }
        while self.early_in_flight < places / 2
            && let Some((ticket, turn)) = self.newest_early()
        {
            self.start(ticket, turn);
        }
    }

    fn start(&mut self, ticket: Ticket, turn: oneshot::Sender<Grant>) {
        self.in_flight += 1;
        let grant = Grant {
            is_early: !self.is_late(ticket),
            round: self.round,
        };
        self.early_in_flight += usize::from(grant.is_early);
        // A turn leaves the line before it drops its receiver.
        let _ = turn.send(grant);
    }

    fn newest_early(&mut self) -> Option<(Ticket, oneshot::Sender<Grant>)> {
        let newest = *self.fresh.keys().next_back()?;
        if self.is_late(newest) {
            return None;
        }
        self.fresh.pop_last()
    }

    fn next(&mut self) -> Option<(Ticket, oneshot::Sender<Grant>)> {
        let oldest_fresh = self.fresh.keys().next().copied();
        let oldest_under_way = self.under_way.keys().next().copied();
        let is_for_oldest = self.grants.is_multiple_of(OLDEST_INTERVAL);
        match (oldest_fresh, oldest_under_way) {
            (Some(fresh), Some(under_way)) if is_for_oldest && fresh < under_way => {
                self.fresh.pop_first()
            }
            (_, Some(_)) => self.under_way.pop_first(),
            (Some(oldest), None) if !is_for_oldest && self.is_late(oldest) => self.fresh.pop_last(),
            (_, None) => self.fresh.pop_first(),
        }
    }
}

impl Turn {
    /// Returns whether the request may be sent without a wait.
    pub(super) fn is_due(&mut self) -> bool {
        self.grant = self
            .grant
            .or_else(|| self.granted.try_recv().ok().flatten());
        self.grant.is_some()
    }

    pub(super) async fn wait(&mut self) {
        // The sender is dropped unused only with this turn.
        self.grant = (&mut self.granted).await.ok();
    }

    /// Records the store's response.
    pub(super) fn end(self, is_refused: bool, now: Moment) {
        let mut window = self.window.lock();
        window.now = window.now.max(now);
        if is_refused {
            if self.grant.is_some_and(|grant| grant.round == window.round) {
                window.round += 1;
                window.credit_min = (window.credit / 2).max(PLACES_MIN * SUCCESSES_PER_PLACE);
            }
            window.credit = window
                .credit
                .saturating_sub(SUCCESSES_PER_PLACE)
                .max(window.credit_min);
            window.refused_at = now;
        } else if window.waiting() > 0 {
            // A window that holds nothing back has not shown that it could be larger.
            window.credit += 1;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let shared = self.window.clone();
        let mut window = shared.lock();
        // A grant is sent under the lock, so none can arrive after this.
        if !self.is_due() {
            window.fresh.remove(&self.ticket);
            window.under_way.remove(&self.ticket);
            return;
        }
        window.in_flight -= 1;
        if self.grant.is_some_and(|grant| grant.is_early) {
            window.early_in_flight -= 1;
        }
        window.grant();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const KEY: Key = (1, "raw scan");

    fn at(ms: u64) -> Moment {
        Moment(0).after(Duration::from_millis(ms))
    }

    fn join(throttle: &Throttle, started_ms: u64, now_ms: u64) -> Option<Turn> {
        let place = Place {
            started: at(started_ms),
            is_under_way: false,
        };
        throttle.join(KEY, place, at(now_ms))
    }

    /// Returns the order in which eight calls that started at 1 to 8 ms get the places that become free at `now_ms`.
    fn order_at(now_ms: u64) -> Vec<u64> {
        let throttle = Throttle::new(Duration::from_secs(2));
        throttle.begin(KEY, at(now_ms));
        let mut running = Vec::from_iter((0..PLACES_FIRST).map(|_| join(&throttle, 0, now_ms)));
        let mut waiting =
            Vec::from_iter((1..=8).map(|ms| (ms, join(&throttle, ms, now_ms).unwrap())));
        let mut order = Vec::new();
        while !waiting.is_empty() {
            running.remove(0);
            let next = waiting.iter_mut().position(|(_, turn)| turn.is_due());
            let (started_ms, turn) = waiting.remove(next.unwrap());
            order.push(started_ms);
            running.push(Some(turn));
        }
        order
    }

    #[test]
    fn calls_keep_their_order_until_the_oldest_is_late() {
        assert_eq!(order_at(1000), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(order_at(3000), [1, 8, 7, 6, 2, 5, 4, 3]);
    }

    #[test]
    fn a_backlog_that_fills_the_window_holds_up_no_new_call() {
        let throttle = Throttle::new(Duration::from_secs(2));
        throttle.begin(KEY, at(3000));
        let _backlog = Vec::from_iter((0..100).map(|_| join(&throttle, 0, 3000)));
        let mut new = Vec::from_iter((0..100).map(|_| join(&throttle, 3000, 3000).unwrap()));
        let due = new.iter_mut().map(Turn::is_due).filter(|is_due| *is_due);
        assert_eq!(due.count(), PLACES_FIRST / 2);
    }

    #[test]
    fn the_refusals_of_one_round_trip_at_most_halve_a_window() {
        let throttle = Throttle::new(Duration::from_secs(2));
        throttle.begin(KEY, at(0));
        let fill = || {
            let mut turns = Vec::from_iter((0..100).map(|_| join(&throttle, 0, 0).unwrap()));
            let due = turns
                .iter_mut()
                .map(Turn::is_due)
                .filter(|is_due| *is_due)
                .count();
            turns.truncate(due);
            turns
        };
        for turn in fill() {
            turn.end(true, at(0));
        }
        assert_eq!(fill().len(), PLACES_FIRST / 2);
    }

    #[test]
    fn refusals_shrink_a_window_and_calm_ends_it() {
        let throttle = Throttle::new(Duration::from_secs(2));
        assert!(join(&throttle, 0, 0).is_none());
        throttle.begin(KEY, at(0));
        for _ in 0..100 {
            let mut turn = join(&throttle, 0, 0).unwrap();
            assert!(turn.is_due());
            turn.end(true, at(0));
        }
        let mut turns = [(); 3].map(|()| join(&throttle, 0, 0).unwrap());
        assert_eq!(turns.each_mut().map(Turn::is_due), [true, true, false]);
        drop(turns);
        assert!(join(&throttle, 2000, 2000).is_none());
        assert!(!throttle.is_active());
    }
}
