//! Fails a test whose servers have logged what they should not.
//!
//! A healthy server logs no error, and no server panics. A restart would otherwise hide a panic, such as that of a
//! shortcut which has changed a result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of offending lines that a failure shows.
const LINES_SHOWN: usize = 10;

/// The check of one cluster's logs, which all its servers share.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogCheck {
    has_faults: Arc<AtomicBool>,
}

impl LogCheck {
    /// Records whether the test causes faults, in which case errors are allowed.
    pub(crate) fn set_faults(&self, has_faults: bool) {
        self.has_faults.store(has_faults, Ordering::Relaxed);
    }

    pub(crate) fn assert_clean(&self, server: &str, log: &str) {
        if let Some(start) = log.find("panicked at") {
            let report = Vec::from_iter(log[start..].lines().take(LINES_SHOWN));
            panic!("{server} has {}", report.join("\n"));
        }
        if self.has_faults.load(Ordering::Relaxed) {
            return;
        }
        // The level follows the time.
        let is_error = |line: &&str| line.split_whitespace().nth(1) == Some("ERROR");
        let errors = Vec::from_iter(log.lines().filter(is_error).take(LINES_SHOWN));
        assert!(
            errors.is_empty(),
            "{server} has logged errors in a test without faults. If the test causes them, call `Cluster::expect_errors`:\n{}",
            errors.join("\n")
        );
    }
}
