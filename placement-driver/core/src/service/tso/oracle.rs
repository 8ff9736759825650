//! The timestamp oracle (TSO), which issues strictly increasing timestamps across all leaders.
//!
//! The physical part follows the clock and never goes back; the logical part counts within one
//! millisecond. The clock is the cluster clock ([`crate::clock`]), so the physical part neither
//! follows a jump at once nor stalls after one.
//!
//! ```text
//! wall clock ──────────────●───── physical ≥ wall ──────────|bound
//!                           └─ 300 to 500 ms ahead ─────────┘   next leader starts at the bound
//! ```
//!
//! # Invariants
//!
//! - Every physical time is below an applied, replicated bound. At the bound, requests wait until a
//!   higher one is applied.
//! - A leader starts at the bound that it reads after applying an entry of its own term.
//! - A block is sent only if the lease covers a clock reading taken after [`Oracle::allocate`].
//! - A block lies within one millisecond, and its logical parts are below 2^18.
//!
//! Even if the clock stalls or steps back, the oracle issues at most 2^18 timestamps per
//! millisecond of real time; further requests wait. See the timestamps in `proto/README.md`. See
//! also "Safety hazards" in the manual.

use std::time::Duration;
use yadkv_proto::pause::TSO_BOUND_LEAD_MS;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::ts::Ts;

/// Logical timestamps in one physical millisecond.
pub const LOGICAL_MAX: u64 = Ts::PER_MS;
/// The remaining distance at which the bound is raised. A smaller one would make requests wait.
pub const AHEAD_MIN_MS: u64 = 300;

/// The `count` timestamps `(physical, logical - count + 1 ..= logical)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Block {
    /// Milliseconds since the Unix epoch.
    pub physical: u64,
    /// The largest logical part in the block.
    pub logical: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocation {
    /// Timestamps that may be sent once the lease covers a later clock reading.
    Block(Block),
    /// The bound or the rate limit was reached. Retry after the next increase or tick.
    Wait,
}

#[derive(Clone, Copy, Debug)]
struct Anchor {
    at: Moment,
    physical: u64,
}

/// The timestamp oracle of one leader term.
#[derive(Debug)]
pub struct Oracle {
    /// The physical part of the last block.
    physical: u64,
    /// The next unused logical part, at most 2^18.
    logical: u64,
    /// The applied bound, exclusive.
    bound_ms: u64,
    /// The proposed bound, at least `bound_ms`.
    proposed_ms: u64,
    /// The moment and value at which the physical part last followed the clock, for the rate limit.
    anchor: Anchor,
}

impl Oracle {
    /// Creates an oracle that starts no earlier than the replicated `bound_ms`.
    pub fn new(bound_ms: u64, now: Now) -> Self {
        let physical = bound_ms.max(now.wall_ms);
        Self {
            physical,
            logical: 0,
            bound_ms,
            proposed_ms: bound_ms,
            anchor: Anchor {
                at: now.moment,
                physical,
            },
        }
    }

    // ANCHOR: take
    /// Allocates `count` timestamps, between 1 and 2^18.
    pub fn allocate(&mut self, count: u64, now: Now) -> Allocation {
        assert!(
            (1..=LOGICAL_MAX).contains(&count),
            "the caller checked the count"
        );
        let mut physical = self.physical;
        let mut logical = self.logical;
        let mut anchor = self.anchor;
        if now.wall_ms > physical {
            physical = now.wall_ms;
            logical = 0;
            anchor = Anchor {
                at: now.moment,
                physical,
            };
        } else if logical + count > LOGICAL_MAX {
            physical += 1;
            logical = 0;
        }
        let elapsed = now.moment.since(anchor.at) + Duration::from_millis(1);
        let paced = anchor.physical + u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX / 2);
        if physical >= self.bound_ms || physical > paced {
            return Allocation::Wait;
        }
        self.physical = physical;
        self.logical = logical + count;
        self.anchor = anchor;
        Allocation::Block(Block {
            physical,
            logical: logical + count - 1,
        })
    }
    // ANCHOR_END: take

    /// Returns the current physical time, below which no leader will issue a timestamp. A clock
    /// that has jumped ahead is followed only up to the bound, where the next leader would start.
    pub fn current_ms(&mut self, now: Now) -> u64 {
        let reached = now.wall_ms.min(self.bound_ms.saturating_sub(1));
        if self.allocate(1, now) == Allocation::Wait && reached > self.physical {
            // The bound has not been raised recently, but the time below it has still passed.
            self.physical = reached;
            self.logical = 0;
            self.anchor = Anchor {
                at: now.moment,
                physical: reached,
            };
        }
        self.physical.min(self.bound_ms)
    }

    /// Returns a new bound if one is due. The caller must propose it or call [`Oracle::on_bound_dropped`].
    pub fn next_bound(&mut self, now: Now) -> Option<u64> {
        let current = now.wall_ms.max(self.physical);
        if self.proposed_ms > current + AHEAD_MIN_MS {
            return None;
        }
        self.proposed_ms = current + TSO_BOUND_LEAD_MS;
        Some(self.proposed_ms)
    }

    /// Records that a higher bound was applied.
    pub fn on_bound_applied(&mut self, bound_ms: u64) {
        self.bound_ms = self.bound_ms.max(bound_ms);
        self.proposed_ms = self.proposed_ms.max(bound_ms);
    }

    /// Records that the proposal did not enter the log.
    pub fn on_bound_dropped(&mut self) {
        self.proposed_ms = self.bound_ms;
    }

    /// Returns the applied bound, in milliseconds since the Unix epoch.
    pub fn bound_ms(&self) -> u64 {
        self.bound_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(ms: u64) -> Now {
        Now {
            moment: Moment(ms * 1_000_000),
            wall_ms: 1_000_000 + ms,
        }
    }

    #[test]
    fn the_bound_is_waited_for_and_never_reached() {
        let mut oracle = Oracle::new(0, at(0));
        assert_eq!(oracle.allocate(1, at(0)), Allocation::Wait);
        let bound = oracle.next_bound(at(0));
        assert_eq!(bound, Some(1_000_500));
        assert_eq!(oracle.next_bound(at(0)), None);
        assert_eq!(oracle.allocate(1, at(0)), Allocation::Wait);
        oracle.on_bound_applied(1_000_500);
        let block = Block {
            physical: 1_000_000,
            logical: 9,
        };
        assert_eq!(oracle.allocate(10, at(0)), Allocation::Block(block));
        assert_eq!(oracle.allocate(1, at(500)), Allocation::Wait);
        assert_eq!(oracle.next_bound(at(199)), None);
        assert_eq!(oracle.next_bound(at(200)), Some(1_000_700));
    }

    #[test]
    fn blocks_fit_one_millisecond_and_are_rate_limited() {
        let mut oracle = Oracle::new(0, at(0));
        oracle.on_bound_applied(2_000_000);
        let stuck = |ms: u64| Now {
            wall_ms: 1_000_000,
            ..at(ms)
        };
        let whole = |physical| {
            Allocation::Block(Block {
                physical,
                logical: LOGICAL_MAX - 1,
            })
        };
        assert_eq!(
            oracle.allocate(1, stuck(0)),
            Allocation::Block(Block {
                physical: 1_000_000,
                logical: 0
            })
        );
        assert_eq!(oracle.allocate(LOGICAL_MAX, stuck(0)), whole(1_000_001));
        assert_eq!(oracle.allocate(LOGICAL_MAX, stuck(0)), Allocation::Wait);
        assert_eq!(oracle.allocate(LOGICAL_MAX, stuck(1)), whole(1_000_002));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(512) })]

        /// Despite clock steps and failovers, every block is above all earlier ones, below the
        /// bound, and not before a reported current time.
        #[test]
        fn timestamps_strictly_increase(steps in prop::collection::vec((0u8..7, 1u64..=LOGICAL_MAX, 0u64..2000), 1..200)) {
            let (mut moment, mut wall, mut bound, mut proposed) = (0u64, 5_000_000u64, 0u64, None);
            let mut oracle = Oracle::new(bound, Now { moment: Moment(0), wall_ms: wall });
            let (mut last, mut current) = (None, 0);
            for (kind, count, size) in steps {
                let now = Now { moment: Moment(moment * 1_000_000), wall_ms: wall };
                match kind {
                    0 => { moment += size; wall += size; }
                    1 => wall = wall.saturating_sub(size),
                    2 => wall += size,
                    3 => proposed = oracle.next_bound(now).or(proposed),
                    4 => if let Some(raised) = proposed.take() {
                        bound = raised.max(bound);
                        oracle.on_bound_applied(raised);
                    },
                    5 => current = oracle.current_ms(now),
                    _ if size % 10 == 0 => oracle = Oracle::new(bound, now),
                    _ => {}
                }
                let now = Now { moment: Moment(moment * 1_000_000), wall_ms: wall };
                if let Allocation::Block(block) = oracle.allocate(count, now) {
                    let first = (block.physical, block.logical + 1 - count);
                    prop_assert!(last < Some(first));
                    prop_assert!(current <= block.physical);
                    prop_assert!(block.logical < LOGICAL_MAX && block.physical < bound);
                    last = Some((block.physical, block.logical));
                }
            }
        }
    }
}
