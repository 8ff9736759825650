//! The counts and the verdict of one workload.

use crate::table::duration;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use yadkv_client::{Error, TransactionError};

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Kept,
    Inconclusive,
    Violated,
}

pub(super) struct Tally {
    pub(super) name: &'static str,
    guarantees: &'static str,
    pub(super) succeeded: u64,
    conflicts: u64,
    /// The calls that certainly had no effect.
    pub(super) failed: u64,
    unknown: u64,
    last_error: Option<String>,
    last_success: Instant,
    /// The longest time in which no call succeeded.
    stall: Duration,
    pub(super) violation: Option<String>,
    /// The reason why a check could not be completed.
    pub(super) unchecked: Option<String>,
}

impl Tally {
    pub(super) fn new(name: &'static str, guarantees: &'static str) -> Self {
        Self {
            name,
            guarantees,
            succeeded: 0,
            conflicts: 0,
            failed: 0,
            unknown: 0,
            last_error: None,
            last_success: Instant::now(),
            stall: Duration::ZERO,
            violation: None,
            unchecked: None,
        }
    }

    /// Counts a call, and returns whether it has failed for another reason than a conflict.
    pub(super) fn count(&mut self, result: Result<(), TransactionError>) -> bool {
        self.stall = self.stall.max(self.last_success.elapsed());
        let error = match result {
            Ok(()) => {
                (self.succeeded, self.last_success) = (self.succeeded + 1, Instant::now());
                return false;
            }
            Err(error) if error.is_retryable() => {
                self.conflicts += 1;
                return false;
            }
            Err(error) => error,
        };
        match error {
            TransactionError::Undetermined { .. }
            | TransactionError::Client(Error::OutcomeUnknown { .. }) => self.unknown += 1,
            TransactionError::Client(Error::TimestampFallback { .. }) => {
                self.violate(error.to_string())
            }
            _ => self.failed += 1,
        }
        self.last_error = Some(error.to_string());
        true
    }

    /// Records the first violation. The later ones usually follow from it.
    pub(super) fn violate(&mut self, description: String) {
        self.violation.get_or_insert(description);
    }

    pub(super) fn verdict(&self) -> Verdict {
        match (&self.violation, &self.unchecked) {
            (Some(_), _) => Verdict::Violated,
            (None, None) if self.succeeded > 0 => Verdict::Kept,
            (None, _) => Verdict::Inconclusive,
        }
    }

    fn result(&self) -> &'static str {
        match self.verdict() {
            Verdict::Kept => "kept",
            Verdict::Inconclusive => "inconclusive",
            Verdict::Violated => "violated",
        }
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let counts = [self.succeeded, self.conflicts, self.failed, self.unknown]
            .map(|count| count.to_string());
        let rest = [duration(self.stall.as_secs_f64()), self.result().into()];
        [self.name, self.guarantees]
            .map(str::to_owned)
            .into_iter()
            .chain(counts)
            .chain(rest)
            .collect()
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let notes = [
            ("last error", &self.last_error),
            ("not checked", &self.unchecked),
            ("violation", &self.violation),
        ];
        notes
            .into_iter()
            .filter_map(|(what, note)| Some(format!("{}, {what}: {}", self.name, note.as_ref()?)))
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "workload": self.name,
            "result": self.result(),
            "succeeded": self.succeeded,
            "conflicts": self.conflicts,
            "failed": self.failed,
            "unknown": self.unknown,
            "longest_stall_s": self.stall.as_secs_f64(),
            "last_error": self.last_error,
            "unchecked": self.unchecked,
            "violation": self.violation,
        })
    }
}
