//! Selects the seeds of a test.
//!
//! | variable | effect |
//! |---|---|
//! | `YADKV_SEEDS=few` | Every test runs only its first seed. |
//! | `SEED=7` | The tests in `random`, `disasters`, `etcd` and `serializable`, and that of the caches, run this seed. |
//! | `SEEDS=500` | They run that many, starting at `SEED` or 0. |

use std::ops::Range;

fn are_few() -> bool {
    let Ok(value) = std::env::var("YADKV_SEEDS") else {
        return false;
    };
    assert!(
        value.is_empty() || value == "few",
        "YADKV_SEEDS can only be `few`"
    );
    value == "few"
}

/// Returns a test's seeds, or only the first with `YADKV_SEEDS=few`.
pub(crate) fn limited(seeds: Range<u64>) -> Range<u64> {
    if are_few() {
        seeds.start..seeds.start + 1
    } else {
        seeds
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
