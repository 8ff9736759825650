//! The factor by which tests of real processes shorten a server's background timers.

use std::num::NonZeroU32;

const VARIABLE: &str = "YADKV_TIMER_SPEED";

/// Returns the value of `YADKV_TIMER_SPEED` in a development build. It is always 1 in a release.
pub fn speed() -> NonZeroU32 {
    match std::env::var(VARIABLE) {
        Ok(text) if cfg!(debug_assertions) => text.parse().unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring {VARIABLE}, which must be a positive integer");
            NonZeroU32::MIN
        }),
        _ => NonZeroU32::MIN,
    }
}
