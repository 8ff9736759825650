//! Disk stall detection.
//!
//! A stalled disk can block a worker for minutes. Other stores elect new leaders within seconds,
//! but each request sent here would wait for its client's timeout. The dispatcher therefore rejects
//! requests during a stall. Idle workers check on every tick, and transfer their leaders away
//! before they block too.
//!
//! Workers record only the log write of each round, not the rare writes for new replicas and early
//! votes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The write duration that counts as a stall: about one election timeout. A shorter one rejects
/// clients on a latency spike; a longer one keeps them waiting.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// The start time of each worker's write in progress, or 0.
#[derive(Debug)]
pub struct StallDetector(Vec<AtomicU64>);

impl StallDetector {
    pub fn new(workers: usize) -> Self {
        Self((0..workers.max(1)).map(|_| AtomicU64::new(0)).collect())
    }

    pub fn begin(&self, worker: u64, now: Moment) {
        self.set(worker, now.0);
    }

    pub fn end(&self, worker: u64) {
        self.set(worker, 0);
    }

    fn set(&self, worker: u64, since: u64) {
        if let Some(slot) = self.0.get(worker as usize) {
            slot.store(since, Ordering::Relaxed);
        }
    }

    /// Returns whether any worker is stalled. All workers share the disk.
    pub fn is_stalled(&self, now: Moment) -> bool {
        self.stalled_for(now).is_some()
    }

    /// Returns the duration of the current stall.
    pub fn stalled_for(&self, now: Moment) -> Option<Duration> {
        let since = self.0.iter().map(|slot| slot.load(Ordering::Relaxed));
        let first = since.filter(|since| *since != 0).min()?;
        Some(now.since(Moment(first))).filter(|time| *time > STALL_THRESHOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_write_is_a_stall() {
        let detector = StallDetector::new(2);
        let began = Moment(5_000_000_000);
        let late = began.after(STALL_THRESHOLD + Duration::from_millis(1));
        assert!(!detector.is_stalled(late));
        detector.begin(0, late);
        detector.begin(1, began);
        assert!(!detector.is_stalled(began.after(STALL_THRESHOLD)));
        assert!(detector.is_stalled(late));
        detector.end(1);
        assert!(!detector.is_stalled(late));
    }
}
