//! Size checks, which run on a background thread.
//!
//! An exact check scans the region. An approximate one uses the engine's SST statistics
//! ([`Engine::approximate_size`]), which omit memtables and include recently deleted data. It therefore reads
//! up to [`PROBE`] of each column family to detect an emptied range. A region with more data left
//! may appear as large as before the deletions.
//!
//! After a split, the statistics only apportion the parent's better estimate.

use super::measure::{Amount, Measurement, SplitLimits, measure};
use crate::region::layout::DATA;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_engine::{ApproximateSize, ColumnFamily, Direction, Engine};
use yadkv_proto::key::KeyRange;

/// The most that an approximate check reads per column family. Every replica runs one at startup.
const PROBE: SplitLimits = SplitLimits {
    bytes: 32 << 10,
    keys: 256,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SizeCheck {
    /// Estimate the size, as a share of the parent's if one is given.
    Approximate(Option<SplitParent>),
    /// Scan the region, and choose split keys if it exceeds the limits.
    Exact(SplitLimits),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SizeCheckResult {
    Approximate(Amount),
    Exact(Measurement),
}

/// A region as it was before a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitParent {
    pub range: KeyRange,
    pub size: Amount,
    /// The number of resulting regions.
    pub parts: u64,
}

impl SizeCheck {
    /// Runs the check on `range`, at the given region clock.
    pub fn run(
        &self,
        engine: &Arc<dyn Engine>,
        range: &KeyRange,
        clock_ms: u64,
    ) -> yadkv_engine::Result<SizeCheckResult> {
        Ok(match self {
            Self::Exact(limits) => SizeCheckResult::Exact(measure(
                &*engine.clone().owned_snapshot(),
                range,
                limits,
                clock_ms,
            )?),
            Self::Approximate(None) => SizeCheckResult::Approximate(approximate(engine, range)?),
            Self::Approximate(Some(parent)) => {
                let part = extent(&**engine, range)?;
                let all = extent(&**engine, &parent.range)?;
                SizeCheckResult::Approximate(parent.share(part, all))
            }
        })
    }
}

impl SplitParent {
    /// Returns the parent's size divided evenly among the resulting regions.
    pub fn even_share(&self) -> Amount {
        let parts = self.parts.max(1);
        Amount {
            bytes: self.size.bytes / parts,
            keys: self.size.keys / parts,
        }
    }

    /// Returns the parent's size scaled by `part / all`.
    fn share(&self, part: Amount, all: Amount) -> Amount {
        let share = |size: u64, part: u64, all: u64, even: u64| match all {
            0 => even,
            // The ratio is at most 1, so the result fits.
            _ => (u128::from(size) * u128::from(part.min(all)) / u128::from(all)) as u64,
        };
        let even = self.even_share();
        Amount {
            bytes: share(self.size.bytes, part.bytes, all.bytes, even.bytes),
            keys: share(self.size.keys, part.keys, all.keys, even.keys),
        }
    }
}

fn extent(engine: &dyn Engine, range: &KeyRange) -> yadkv_engine::Result<Amount> {
    let mut amount = Amount::default();
    for family in DATA {
        amount += sst_size(engine, family, range)?;
    }
    Ok(amount)
}

fn sst_size(
    engine: &dyn Engine,
    family: ColumnFamily,
    range: &KeyRange,
) -> yadkv_engine::Result<Amount> {
    let ApproximateSize { bytes, keys } =
        engine.approximate_size(family, &range.start, &range.end)?;
    Ok(Amount { bytes, keys })
}

/// Estimates the size, correcting for an emptied range. A restarted replica has no deletion counts,
/// so it would otherwise never be scanned or merged.
fn approximate(engine: &Arc<dyn Engine>, range: &KeyRange) -> yadkv_engine::Result<Amount> {
    let mut amount = Amount::default();
    for family in DATA {
        let estimate = sst_size(&**engine, family, range)?;
        amount += if PROBE.are_reached(estimate) {
            count_if_few(engine, family, range)?.unwrap_or(estimate)
        } else {
            estimate
        };
    }
    Ok(amount)
}

fn count_if_few(
    engine: &Arc<dyn Engine>,
    family: ColumnFamily,
    range: &KeyRange,
) -> yadkv_engine::Result<Option<Amount>> {
    let mut found = Amount::default();
    let mut visit = |key: &[u8], value: &[u8]| {
        let bytes = (key.len() + value.len()) as u64;
        found += Amount { bytes, keys: 1 };
        if PROBE.are_reached(found) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let start = &range.start;
    let end = &range.end;
    // Reads through a held snapshot bypass the cache.
    let view = engine.clone().owned_snapshot();
    view.scan(family, start, end, Direction::Forward, &mut visit)?;
    Ok((!PROBE.are_reached(found)).then_some(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::layout::{RAW, RAW2};
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, LogEngine, WriteBatch};

    fn amount(bytes: u64, keys: u64) -> Amount {
        Amount { bytes, keys }
    }

    #[test]
    fn child_size_is_proportional_to_sst_statistics() {
        let parent = SplitParent {
            range: KeyRange::default(),
            size: amount(4000, 40),
            parts: 4,
        };
        let found = amount(100, 10);
        assert_eq!(parent.share(amount(10, 5), found), amount(400, 20));
        assert_eq!(parent.share(found, found), parent.size);
        assert_eq!(parent.share(amount(0, 0), found), amount(0, 0));
        // Writes between the two estimates cannot make a child larger than its parent.
        assert_eq!(parent.share(amount(999, 99), found), parent.size);
        // Without statistics, all children get the same share.
        assert_eq!(parent.share(amount(0, 0), amount(0, 0)), amount(1000, 10));
    }

    #[test]
    fn check_counts_all_column_families() {
        let engine = Memory::new(crate::region::layout::FAMILIES.len());
        let mut batch = WriteBatch::new();
        for (family, key) in [(RAW, "a"), (RAW, "b"), (RAW2, "b"), (RAW, "c")] {
            batch.put(family, key, "123456789");
        }
        engine
            .write(batch, Durability::Synced)
            .expect("no failure is injected");
        let engine: Arc<dyn Engine> = Arc::new(engine);
        let check = |check: SizeCheck, range: KeyRange| {
            let found = check.run(&engine, &range, 0);
            found.expect("no failure is injected")
        };
        let range = KeyRange::new("b", "c");
        let approximate = check(SizeCheck::Approximate(None), range.clone());
        assert_eq!(approximate, SizeCheckResult::Approximate(amount(20, 2)));
        let limits = SplitLimits {
            bytes: 1000,
            keys: 1000,
        };
        let SizeCheckResult::Exact(exactly) = check(SizeCheck::Exact(limits), range.clone()) else {
            panic!("expected an exact result");
        };
        assert_eq!(exactly.size, amount(20, 2));
        let parent = SplitParent {
            range: KeyRange::default(),
            size: amount(400, 40),
            parts: 2,
        };
        let part = check(SizeCheck::Approximate(Some(parent)), range);
        assert_eq!(part, SizeCheckResult::Approximate(amount(200, 20)));
    }

    #[test]
    fn few_pairs_are_counted_and_more_are_not() {
        let count = |keys: u64, value: usize| {
            let engine = Memory::new(crate::region::layout::FAMILIES.len());
            let mut batch = WriteBatch::new();
            for key in 0..keys {
                batch.put(RAW, format!("{key:04}"), vec![0; value]);
            }
            let written = engine.write(batch, Durability::Synced);
            written.expect("no failure is injected");
            let engine: Arc<dyn Engine> = Arc::new(engine);
            count_if_few(&engine, RAW, &KeyRange::default()).expect("no failure is injected")
        };
        assert_eq!(count(0, 6), Some(amount(0, 0)));
        assert_eq!(count(255, 6), Some(amount(2550, 255)));
        assert_eq!(count(256, 6), None);
        assert_eq!(count(31, 1020), Some(amount(31 << 10, 31)));
        assert_eq!(count(32, 1020), None);
    }
}
