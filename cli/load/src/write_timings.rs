//! Breaks down the stores' write latency, from metrics scraped before and after a write-only
//! workload.

use crate::scrape;
use serde::Serialize;
use std::fmt;

/// Means over all stores during a run, including its warm-up.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct WriteTimings {
    /// The number of regions per Raft log batch.
    pub regions: f64,
    /// The time to append a batch to the log.
    pub write_us: f64,
    /// The time to sync the log.
    pub sync_us: f64,
    /// The time from a proposal to its commit.
    pub commit_us: f64,
    /// The time to apply a batch of committed entries.
    pub apply_us: f64,
}

impl WriteTimings {
    /// Computes the means between two scrapes of all stores, or `None` if nothing was written.
    pub fn between(before: &str, after: &str) -> Option<Self> {
        let mean = |histogram: &str| {
            let [sum, count] = ["sum", "count"].map(|part| {
                let series = format!("yadkv_store_{histogram}_{part} ");
                total(after, &series) - total(before, &series)
            });
            (count > 0.0).then(|| sum / count)
        };
        Some(Self {
            regions: mean("raft_batch_regions")?,
            write_us: mean("raft_log_write_seconds")? * 1e6,
            sync_us: mean("raft_log_sync_seconds")? * 1e6,
            commit_us: mean("raft_commit_seconds")? * 1e6,
            apply_us: mean("apply_seconds")? * 1e6,
        })
    }
}

fn total(pages: &str, series: &str) -> f64 {
    scrape::values(pages, series).sum()
}

impl fmt::Display for WriteTimings {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "Raft batches of {:.1} regions: write {:.0} µs, sync {:.0} µs, commit {:.0} µs, apply {:.0} µs",
            self.regions, self.write_us, self.sync_us, self.commit_us, self.apply_us
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the metrics of a store in which each stage takes twice as long as the previous one.
    fn page(sum: f64, count: u32) -> String {
        let names = [
            ("raft_batch_regions", 16.0),
            ("raft_log_write_seconds", 1.0),
            ("raft_log_sync_seconds", 2.0),
            ("raft_commit_seconds", 4.0),
            ("apply_seconds", 8.0),
        ];
        let series = |(name, times): (&str, f64)| {
            let sum = sum * times;
            format!("yadkv_store_{name}_sum {sum}\nyadkv_store_{name}_count {count}\n")
        };
        names.map(series).concat()
    }

    #[test]
    fn means_cover_all_stores_between_scrapes() {
        let before = page(100.0, 7) + &page(0.0, 0);
        let after = page(100.5, 13) + &page(1.5, 2);
        let expected = WriteTimings {
            regions: 4.0,
            write_us: 0.25e6,
            sync_us: 0.5e6,
            commit_us: 1e6,
            apply_us: 2e6,
        };
        assert_eq!(WriteTimings::between(&before, &after), Some(expected));
        assert_eq!(WriteTimings::between(&after, &after), None);
    }
}
