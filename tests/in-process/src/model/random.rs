//! Seeded random number generators, based on SplitMix64, that give the same numbers on every
//! machine and release.
//!
//! Each machine, link, fault and client task has its own generator, so a draw in one place does not
//! shift the draws elsewhere.

use crate::model::machine::Machine;
use std::collections::BTreeMap;
use std::time::Duration;

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5851_f42d_4c95_7f2d)
    }

    /// Creates an independent generator for a seed and a path.
    pub fn derived(seed: u64, path: [u64; 3]) -> Self {
        path.into_iter().fold(Self::new(seed), |parent, step| {
            Self::new(parent.0 ^ Self::new(step).draw())
        })
    }

    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        for constant in [0xbf58_476d_1ce4_e5b9_u64, 0x94d0_49bb_1331_11eb] {
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(constant);
        }
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..end`, or 0 if that is empty.
    pub fn below(&mut self, end: u64) -> u64 {
        self.draw() % end.max(1)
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

/// The generators of machines and links.
#[derive(Debug)]
pub struct Generators {
    seed: u64,
    noise: u64,
    /// Keyed by a machine, or by the two ends of a link.
    generators: BTreeMap<(Machine, Option<Machine>), Random>,
}

impl Generators {
    /// Creates the generators of a seed. Each `noise` gives a different set.
    pub fn new(seed: u64, noise: u64) -> Self {
        Self {
            seed,
            noise,
            generators: BTreeMap::new(),
        }
    }

    /// Returns the generator for a machine's threads and disks.
    pub fn machine(&mut self, machine: Machine) -> &mut Random {
        self.at(machine, None)
    }

    /// Returns the generator for a directed link.
    pub fn link(&mut self, from: Machine, to: Machine) -> &mut Random {
        self.at(from, Some(to))
    }

    fn at(&mut self, machine: Machine, to: Option<Machine>) -> &mut Random {
        let other = to.map_or(0, |to| 1 + to.number());
        let path = [self.noise, machine.number(), other];
        self.generators
            .entry((machine, to))
            .or_insert_with(|| Random::derived(self.seed, path))
    }
}
