//! The refusals that a server has seen since it started, including those that audit mode let pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::access::Refusal;

/// The number of different refusals. A new one replaces the one that was seen longest ago.
const ENTRIES_MAX: usize = 256;
/// The audit log gets each different refusal at most once in this time, and at most [`LINES_MAX`] in all.
const LOG_INTERVAL_MS: u64 = 60_000;
const LINES_MAX: u32 = 60;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// By principal, action and reason.
    entries: BTreeMap<(Arc<str>, String, String), Tally>,
    /// The start of the current interval, and the lines in it.
    interval_start_ms: u64,
    lines: u32,
}

#[derive(Debug, Default)]
struct Tally {
    count: u64,
    last_ms: u64,
    logged_ms: u64,
    /// The last reason, with its key.
    example: String,
    was_enforced: bool,
}

impl Refusals {
    /// Counts a refusal, and returns whether the audit log should get it.
    pub(crate) fn record(
        &mut self,
        what: (Arc<str>, String, String),
        example: String,
        was_enforced: bool,
        now_ms: u64,
    ) -> bool {
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(&what) {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_ms);
            if let Some(oldest) = oldest.map(|(what, _)| what.clone()) {
                self.entries.remove(&oldest);
            }
        }
        let entry = self.entries.entry(what).or_default();
        let is_due = now_ms.abs_diff(entry.logged_ms) >= LOG_INTERVAL_MS
            || entry.was_enforced != was_enforced;
        *entry = Tally {
            count: entry.count + 1,
            last_ms: now_ms,
            example,
            was_enforced,
            ..*entry
        };
        if now_ms.abs_diff(self.interval_start_ms) >= LOG_INTERVAL_MS {
            self.interval_start_ms = now_ms;
            self.lines = 0;
        }
        let is_logged = is_due && self.lines < LINES_MAX;
        if is_logged {
            entry.logged_ms = now_ms;
            self.lines += 1;
        }
        is_logged
    }

    pub(crate) fn to_json(&self) -> Vec<Verbatim<Refusal>> {
        let show = |((principal, action, _), entry): (&(Arc<str>, String, String), &Tally)| {
            Verbatim::from(Refusal {
                principal: principal.to_string(),
                action: action.clone(),
                reason: entry.example.clone(),
                count: entry.count,
                last_at: entry.last_ms / 1000,
                enforced: entry.was_enforced,
            })
        };
        self.entries.iter().map(show).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_bounded_in_memory_and_in_the_log() {
        let mut refusals = Refusals::default();
        let mut record = |action: u64, now_ms| {
            refusals.record(
                ("app".into(), action.to_string(), String::new()),
                String::new(),
                true,
                now_ms,
            )
        };
        assert_eq!(
            [0, 1, LOG_INTERVAL_MS].map(|ms| record(0, 1_000_000 + ms)),
            [true, false, true]
        );
        assert_eq!(
            (0..1000)
                .filter(|action| record(*action, 2_000_000 + action))
                .count(),
            LINES_MAX as usize
        );
        assert_eq!(refusals.to_json().len(), ENTRIES_MAX);
    }
}
