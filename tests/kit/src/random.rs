//! Seeded randomness. `SEED=n` repeats the choices of a run.

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns this process's random seed, from the `SEED` environment variable or else from the clock.
pub fn seed() -> u64 {
    static CHOSEN: OnceLock<u64> = OnceLock::new();
    *CHOSEN.get_or_init(|| {
        let given = std::env::var("SEED").ok();
        given.map_or_else(
            || {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                now.map_or(0, |now| u64::from(now.subsec_micros()))
            },
            |seed| seed.parse().expect("SEED is a number"),
        )
    })
}

/// Returns `bytes` incompressible bytes that depend only on `number`.
///
/// The golden backups contain these values, so the formula must not change. `StdRng` promises no
/// stable sequence.
pub fn random_value(number: u64, bytes: usize) -> Vec<u8> {
    let (mut value, mut state) = (Vec::with_capacity(bytes + 8), number);
    while value.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        value.extend_from_slice(&(state ^ (state >> 32)).to_le_bytes());
    }
    value.truncate(bytes);
    value
}

/// A seeded generator.
#[derive(Debug)]
pub struct Random(StdRng);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// Creates one of a seed's independent generators, such as that of one client.
    pub fn derived(seed: u64, stream: u64) -> Self {
        Self::new(Self::new(seed).draw().wrapping_add(stream))
    }

    pub fn draw(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..end`, or 0 if that is empty.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end.max(1))
    }

    /// Returns a number in `start..end`.
    pub fn between(&mut self, start: u64, end: u64) -> u64 {
        start + self.below(end.saturating_sub(start))
    }

    /// Returns true with a probability of `permille` / 1000.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Returns a duration of `start..end` microseconds.
    pub fn micros(&mut self, start: u64, end: u64) -> Duration {
        Duration::from_micros(self.between(start, end))
    }

    /// Returns a duration of `start..end` milliseconds, with microsecond resolution.
    pub fn millis(&mut self, start: u64, end: u64) -> Duration {
        self.micros(start * 1000, end * 1000)
    }

    /// Picks an item from a non-empty slice.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }
}
