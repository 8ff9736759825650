//! Waits for conditions.

use std::time::{Duration, Instant};

/// The longest wait for a condition that is certain to come true.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until `condition` returns a value, and panics with `what` after `limit`.
pub fn eventually<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let polled = Instant::now();
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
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
