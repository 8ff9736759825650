//! Scans a region for its exact size, and chooses split keys if it is too large.
//!
//! Each column family is scanned once into samples, which are runs of consecutive keys. The samples
//! are sorted by first key. A split key is the first key after each full part, rounded down to a
//! legal boundary strictly inside the region.
//!
//! ```text
//! raw    |----|----|----|----|----|
//! raw2      |------|------|------|
//! split          ^         ^            exact for the column family that the key comes from
//! ```
//!
//! # Accuracy
//!
//! A step is a limit divided by `STEPS`, and at least 1. A sample of several keys has under 2 steps
//! of bytes and at most 1 step of keys; a pair of a step or more is a sample of its own. With data
//! in F column families, every part but the last:
//!
//! - reaches the byte limit minus 2 × (F - 1) steps, or the key limit minus F - 1 steps;
//! - exceeds the byte limit by at most 2 × F steps (or 2 × (F - 1) steps plus its largest pair),
//!   and the key limit by at most F steps.
//!
//! The last part has from 0.5 to under 1.5 times the limit, with the same error. There are two
//! exceptions. The rows of one encoded key stay together, which can enlarge their part and shrink
//! or empty the previous one. And beyond [`CUTS_MAX`] split keys, the last part keeps the remainder
//! until the next check.
//!
//! # Memory
//!
//! At `SAMPLES_MAX` or `SAMPLE_KEY_BYTES_MAX`, adjacent samples are merged and the step doubles.
//! The bounds then hold for the new step, the byte bounds only if no pair of a step or more was
//! merged. With 256-byte keys and limits far above `STEPS`, a region of 250 times the limits needs
//! no merging.

use super::split_key::{self, CUTS_MAX};
use crate::config::Config;
use crate::region::layout::{DATA, is_expired};
use bytes::Bytes;
use std::ops::{AddAssign, ControlFlow, Sub};
use yadkv_engine::{ColumnFamily, Direction, Snapshot};
use yadkv_proto::key::KeyRange;

/// Samples per limit.
const STEPS: u64 = 64;
/// Maximum samples across all column families.
const SAMPLES_MAX: usize = 1 << 16;
/// Maximum total size of the samples' keys.
const SAMPLE_KEY_BYTES_MAX: usize = 16 << 20;

/// The target size of a region. A limit of 0 acts like 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitLimits {
    /// Bytes of keys and values, as they are stored.
    pub bytes: u64,
    /// Pairs, over all families.
    pub keys: u64,
}

impl SplitLimits {
    /// Returns the configured limits.
    pub fn of(config: &Config) -> Self {
        Self {
            bytes: config.split_bytes,
            keys: config.split_keys,
        }
    }

    /// Returns whether `size` exceeds 1.5 times either limit, which triggers a split.
    pub fn is_over(&self, size: Amount) -> bool {
        let exceeds = |amount: u64, limit: u64| amount > limit.saturating_add(limit / 2);
        exceeds(size.bytes, self.bytes) || exceeds(size.keys, self.keys)
    }

    /// Returns whether `amount` reaches either limit.
    pub fn are_reached(&self, amount: Amount) -> bool {
        amount.bytes >= self.bytes.max(1) || amount.keys >= self.keys.max(1)
    }

    fn halved(self) -> Self {
        Self {
            bytes: self.bytes.div_ceil(2),
            keys: self.keys.div_ceil(2),
        }
    }

    fn doubled(self) -> Self {
        Self {
            bytes: self.bytes.saturating_mul(2),
            keys: self.keys.saturating_mul(2),
        }
    }

    /// Divides the limits by `steps`.
    pub fn step(self, steps: u64) -> Self {
        Self {
            bytes: (self.bytes / steps).max(1),
            keys: (self.keys / steps).max(1),
        }
    }
}

/// The result of an exact size check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    pub size: Amount,
    /// Up to [`CUTS_MAX`] ascending split keys. Empty if the region is within its limits or
    /// unsplittable, or if the last part would be too small, as with a huge value near the end.
    pub split_keys: Vec<Bytes>,
    /// True if the region is over its limits but has no legal split key: all rows belong to its
    /// start key.
    pub unsplittable: bool,
}

/// Scans the unexpired pairs in `range` and chooses split keys.
pub fn measure(
    snapshot: &dyn Snapshot,
    range: &KeyRange,
    limits: &SplitLimits,
    clock_ms: u64,
) -> yadkv_engine::Result<Measurement> {
    let mut sampler = Sampler::new(limits);
    for family in DATA {
        let mut visit = |key: &[u8], value: &[u8]| {
            if !is_expired(family, value, clock_ms) {
                sampler.visit(family, key, value);
            }
            ControlFlow::Continue(())
        };
        let start = &range.start;
        let end = &range.end;
        snapshot.scan(family, start, end, Direction::Forward, &mut visit)?;
    }
    let mut checked = Measurement {
        size: sampler.total,
        ..Measurement::default()
    };
    if limits.is_over(checked.size) {
        checked.split_keys = choose(sampler, range, limits);
        checked.unsplittable = checked.split_keys.is_empty() && !has_split_key(snapshot, range)?;
    }
    Ok(checked)
}

/// Returns whether any key yields a legal split key. Rounding is monotonic, so the last key of each
/// column family decides.
fn has_split_key(snapshot: &dyn Snapshot, range: &KeyRange) -> yadkv_engine::Result<bool> {
    let mut found = false;
    for family in DATA {
        let mut visit = |key: &[u8], _: &[u8]| {
            found |= split_key::legal_inside(range, key).is_some();
            ControlFlow::Break(())
        };
        let start = &range.start;
        let end = &range.end;
        snapshot.scan(family, start, end, Direction::Backward, &mut visit)?;
    }
    Ok(found)
}

/// Bytes of keys and values, and number of pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub bytes: u64,
    pub keys: u64,
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.keys += other.keys;
    }
}

impl Sub for Amount {
    type Output = Self;

    /// Saturates at zero.
    fn sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            keys: self.keys.saturating_sub(other.keys),
        }
    }
}

/// A run of consecutive keys in one column family.
struct Sample {
    family: ColumnFamily,
    first: Bytes,
    amount: Amount,
}

/// Turns pairs, family by family and in key order, into a bounded number of samples.
struct Sampler {
    samples: Vec<Sample>,
    /// The total size of the samples' first keys.
    key_bytes: usize,
    /// The size of a full sample.
    step: SplitLimits,
    total: Amount,
}

impl Sampler {
    fn new(limits: &SplitLimits) -> Self {
        Self {
            samples: Vec::new(),
            key_bytes: 0,
            step: limits.step(STEPS),
            total: Amount::default(),
        }
    }

    fn visit(&mut self, family: ColumnFamily, key: &[u8], value: &[u8]) {
        let amount = Amount {
            bytes: (key.len() + value.len()) as u64,
            keys: 1,
        };
        self.total += amount;
        let stands_alone = self.step.are_reached(amount);
        match self.samples.last_mut() {
            Some(last)
                if last.family == family
                    && !stands_alone
                    && !self.step.are_reached(last.amount) =>
            {
                last.amount += amount;
            }
            _ => self.begin(family, key, amount),
        }
    }

    fn begin(&mut self, family: ColumnFamily, key: &[u8], amount: Amount) {
        if self.samples.len() >= SAMPLES_MAX || self.key_bytes >= SAMPLE_KEY_BYTES_MAX {
            self.join_neighbours();
        }
        self.key_bytes += key.len();
        self.samples.push(Sample {
            family,
            first: Bytes::copy_from_slice(key),
            amount,
        });
    }

    fn join_neighbours(&mut self) {
        self.step = self.step.doubled();
        let mut joins_next = false;
        self.samples.dedup_by(|next, kept| {
            joins_next = !joins_next && next.family == kept.family;
            if joins_next {
                kept.amount += next.amount;
            }
            joins_next
        });
        self.key_bytes = self.samples.iter().map(|sample| sample.first.len()).sum();
    }
}

fn choose(sampler: Sampler, range: &KeyRange, limits: &SplitLimits) -> Vec<Bytes> {
    let Sampler {
        mut samples, total, ..
    } = sampler;
    samples.sort_by(|left, right| left.first.cmp(&right.first));
    let mut split_keys: Vec<Bytes> = Vec::new();
    // The range above the last split key, the size below that key, and the size below the current
    // sample.
    let mut open = range.clone();
    let mut below_open = Amount::default();
    let mut below = Amount::default();
    for (number, sample) in samples.iter().enumerate() {
        if limits.are_reached(below - below_open)
            && let Some(boundary) = split_key::legal_inside(&open, &sample.first)
        {
            let below_boundary = below - moved_up(&samples[..number], &boundary);
            let is_rest_small = !limits.halved().are_reached(total - below_boundary);
            if is_rest_small || split_keys.len() == CUTS_MAX {
                break;
            }
            open.start = boundary.clone();
            below_open = below_boundary;
            split_keys.push(boundary);
        }
        below += sample.amount;
    }
    split_keys
}

/// Returns the size of the sorted samples that lie above a split key after it was rounded down.
fn moved_up(samples: &[Sample], boundary: &Bytes) -> Amount {
    let mut amount = Amount::default();
    let behind = samples.iter().rev();
    for sample in behind.take_while(|sample| sample.first >= *boundary) {
        amount += sample.amount;
    }
    amount
}

#[cfg(test)]
mod tests;
