//! Waits for conditions.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The longest wait for a condition that is certain to come true.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until `condition` returns a value, and panics with `what` after `limit`.
pub fn eventually<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    eventually_ok(what, limit, || condition().ok_or(""))
}

/// Polls until `check` succeeds, and panics with `what` and the last error after `limit`.
pub fn eventually_ok<T, E: Display>(
    what: &str,
    limit: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let polled = Instant::now();
        let error = match check() {
            Ok(found) => return found,
            Err(error) => error,
        };
        assert!(
            Instant::now() < deadline,
            "not within {limit:?}: {what}\n{error}"
        );
        // Many conditions start a process or fetch all metrics. Without a pause in proportion, a
        // test that only waits would take a core from the others.
        std::thread::sleep((polled.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Polls until `condition` returns a value, and panics after [`TIMEOUT`].
pub async fn wait_for<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
