//! Limits the CPU time in which a development build repeats scans without their gaps.
//!
//! Most plain scans are cheap, and all of those are compared. Behind a million deleted keys, comparing every scan would
//! undo the gain of the gaps, in the playground too.

use crate::clock;
use parking_lot::Mutex;
use std::time::Duration;
use yadkv_engine::comparison::Pace;
use yadkv_proto::time::Moment;

/// The comparisons take at most one of this many parts of a core.
const PARTS: u32 = 4;
/// The time for which they may borrow their share. Beyond it, scans are not compared.
const ADVANCE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct CpuShare {
    /// The time up to which the share has been used.
    used_until: Mutex<Moment>,
}

impl CpuShare {
    fn is_due(&self, now: Moment) -> bool {
        self.used_until.lock().since(now) < ADVANCE_MAX
    }

    fn charge(&self, cpu_time: Duration, now: Moment) {
        let mut used_until = self.used_until.lock();
        *used_until = now.max(*used_until).after(cpu_time * PARTS);
    }
}

impl Pace for CpuShare {
    fn run_if_due(&self, comparison: &mut dyn FnMut()) {
        if !self.is_due(clock::moment()) {
            return;
        }
        // The elapsed time would thin the sample on a busy machine, where races are most likely.
        let before = clock::thread_cpu_time();
        comparison();
        self.charge(clock::thread_cpu_time() - before, clock::moment());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many scans are compared, if one arrives every millisecond for 100 s.
    fn compared(cost: Duration) -> u32 {
        let share = CpuShare::default();
        let mut count = 0;
        for millis in 0..100_000 {
            let now = Moment(0).after(Duration::from_millis(millis));
            if share.is_due(now) {
                share.charge(cost, now);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn cheap_scans_are_all_compared_and_costly_ones_take_a_quarter_of_a_core() {
        assert_eq!(compared(Duration::from_micros(200)), 100_000);
        assert_eq!(compared(Duration::from_millis(250)), 101);
    }
}
