//! Selects the seeds of a test.
//!
//! | variable | effect |
//! |---|---|
//! | `YADKV_SEEDS=few` | Every test runs only its first seed. |
//! | `YADKV_SEEDS=rest` | Every test runs its other seeds, or its only one. |
//! | `SEED=7` | The tests in `random`, `disasters`, `etcd`, `serializable` and `slow_scans`, and those of the caches and of random fleets, run this seed. |
//! | `SEEDS=500` | They run that many, starting at `SEED` or 0. |

use std::ops::Range;

/// Returns the part of a test's seeds that `YADKV_SEEDS` selects.
pub(crate) fn limited(seeds: Range<u64>) -> Range<u64> {
    let second = seeds.start + 1;
    match std::env::var("YADKV_SEEDS").unwrap_or_default().as_str() {
        "" => seeds,
        "few" => seeds.start..second,
        "rest" if second < seeds.end => second..seeds.end,
        "rest" => seeds,
        other => panic!("YADKV_SEEDS is {other:?}, but can only be `few` or `rest`"),
    }
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("SEED and SEEDS are numbers"))
}

/// Returns the seeds that `SEED` and `SEEDS` select, or else the [`limited`] default.
pub(crate) fn selected(default: Range<u64>) -> Range<u64> {
    match (number("SEED"), number("SEEDS")) {
        (None, None) => limited(default),
        (first, count) => {
            let first = first.unwrap_or(0);
            first..first + count.unwrap_or(1)
        }
    }
}
