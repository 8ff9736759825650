//! The fixed-rate schedule of an open loop, for up to 10^9 operations per second.
//!
//! A dedicated thread releases each slot when it is due. It is accurate to about 0.1 ms, whereas
//! tokio's timer can be 1 ms late. The longest-waiting client takes the slot as soon as one is
//! free.
//!
//! Slots are taken in order and keep their scheduled time, however late they are taken. None is
//! taken after the end of the run; the remainder is only counted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The start times of an open loop's operations. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    times: Times,
    /// One permit for each slot that is due and not yet taken.
    due: Arc<Semaphore>,
    /// The number of slots taken.
    taken: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug)]
struct Times {
    begin: Instant,
    end: Instant,
    /// Slots per second.
    rate: f64,
}

/// The range of slots that no client has taken.
#[derive(Debug)]
pub(crate) struct Backlog {
    times: Times,
    first: u64,
    end_slot: u64,
}

impl Schedule {
    /// Starts the pacing thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(crate) fn begin(begin: Instant, end: Instant, rate: f64) -> std::io::Result<Self> {
        let this = Self {
            times: Times { begin, end, rate },
            due: Arc::new(Semaphore::new(0)),
            taken: Arc::default(),
        };
        let (times, due) = (this.times, Arc::downgrade(&this.due));
        let thread = std::thread::Builder::new().name("pace".into());
        thread.spawn(move || times.release_slots(&due))?;
        Ok(this)
    }

    /// Waits for a slot and returns its scheduled time, or `None` at the end of the run.
    pub(crate) async fn next(&self) -> Option<Instant> {
        // The semaphore is closed at the end of the run.
        self.due.acquire().await.ok()?.forget();
        if Instant::now() >= self.times.end {
            return None;
        }
        Some(
            self.times
                .scheduled(self.taken.fetch_add(1, Ordering::Relaxed)),
        )
    }

    /// Returns the slots that were not taken.
    pub(crate) fn backlog(&self) -> Backlog {
        let first = self.taken.load(Ordering::Relaxed);
        Backlog {
            times: self.times,
            first,
            end_slot: self.times.all().max(first),
        }
    }
}

impl Times {
    fn scheduled(&self, slot: u64) -> Instant {
        self.begin + Duration::from_secs_f64(slot as f64 / self.rate)
    }

    /// Returns the number of slots in the run.
    fn all(&self) -> u64 {
        ((self.end - self.begin).as_secs_f64() * self.rate).ceil() as u64
    }

    fn release_slots(self, due: &Weak<Semaphore>) {
        let mut given = 0;
        loop {
            // Stop once the schedule has been dropped.
            let Some(due) = due.upgrade() else {
                return;
            };
            let now = Instant::now();
            if now >= self.end {
                return due.close();
            }
            let passed = now.saturating_duration_since(self.begin).as_secs_f64();
            let reached = ((passed * self.rate) as u64 + 1).min(self.all());
            due.add_permits((reached - given) as usize);
            given = reached;
            drop(due);
            let next = self.scheduled(given).min(self.end);
            std::thread::sleep(next.saturating_duration_since(now));
        }
    }
}

impl Backlog {
    /// Returns how long the slots from `from` onwards had waited at the end of the run, as a
    /// bounded number of (delay, count) groups.
    pub(crate) fn waited(&self, from: Instant) -> impl Iterator<Item = (Duration, u64)> + '_ {
        const GROUPS: u64 = 10_000;
        let before = from
            .saturating_duration_since(self.times.begin)
            .as_secs_f64();
        let first = self.first.max((before * self.times.rate).ceil() as u64);
        let step = self.end_slot.saturating_sub(first).div_ceil(GROUPS).max(1);
        (first..self.end_slot)
            .step_by(step as usize)
            .map(move |slot| {
                let scheduled = self.times.scheduled(slot);
                let waited = self.times.end.saturating_duration_since(scheduled);
                (waited, step.min(self.end_slot - slot))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slots_come_in_order_with_their_scheduled_times() {
        let begin = Instant::now();
        let end = begin + Duration::from_millis(100);
        let schedule = Schedule::begin(begin, end, 100.0).expect("a thread");
        let mut slots = Vec::new();
        while let Some(scheduled) = schedule.next().await {
            assert!(Instant::now() >= scheduled, "the slot came early");
            slots.push(scheduled);
        }
        assert!(Instant::now() >= end);
        let backlog = schedule.backlog();
        assert_eq!((slots.len() as u64, backlog.end_slot), (backlog.first, 10));
        for (number, scheduled) in (0..).zip(&slots) {
            assert_eq!(*scheduled, begin + Duration::from_millis(10 * number));
        }
    }

    #[test]
    fn backlog_waits_until_the_end() {
        let begin = Instant::now();
        let backlog = Backlog {
            times: Times {
                begin,
                end: begin + Duration::from_secs(10),
                rate: 1e6,
            },
            first: 1_000_000,
            end_slot: 10_000_000,
        };
        let all: Vec<_> = backlog.waited(begin).collect();
        assert_eq!(all.iter().map(|(_, count)| count).sum::<u64>(), 9_000_000);
        assert_eq!(all[0], (Duration::from_secs(9), 900));
        let late = backlog.waited(begin + Duration::from_secs(9));
        assert_eq!(late.map(|(_, count)| count).sum::<u64>(), 1_000_000);
    }
}
