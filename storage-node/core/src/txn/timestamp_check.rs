//! Rejects timestamps from the future.
//!
//! A version committed in the future is invisible until then, and conflicts with every writer
//! meanwhile. A client that uses the wrong unit could block a key for years.
//!
//! The store extrapolates PD's last timestamp with its monotonic clock. Only a request above that
//! estimate needs a fresh timestamp from PD, and it is rejected if it is still too high.
//!
//! The estimate has some slack, by which a read can move the region's next commits into the future. Their
//! clients would then miss their own writes. A tenant that shares a region with others therefore gets no slack.

use super::commands::{self, check_txn_status};
use crate::mvcc::reader;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::{AtomicTs, Ts};

/// The clock drift that is tolerated before PD is asked again.
const SLACK_MS: u64 = 50;

/// An estimated upper bound on the current TSO timestamp.
#[derive(Debug, Default)]
pub struct TsoEstimate {
    /// The offset of PD's clock from the local monotonic clock.
    ahead_ms: AtomicU64,
    /// The newest timestamp that this store has got from PD.
    issued: AtomicTs,
}

fn millis(moment: Moment) -> u64 {
    moment.0 / 1_000_000
}

impl TsoEstimate {
    /// Returns whether PD may already have issued `ts`.
    pub fn covers(&self, ts: Ts, now: Moment) -> bool {
        ts.physical_ms() <= self.current_ms(now).saturating_add(SLACK_MS)
    }

    /// Returns the estimate of PD's clock.
    pub fn current_ms(&self, now: Moment) -> u64 {
        let ahead = self.ahead_ms.load(Ordering::Relaxed);
        ahead.saturating_add(millis(now))
    }

    /// Returns whether PD has certainly reached `ts`.
    pub fn has_reached(&self, ts: Ts) -> bool {
        ts <= self.issued.load(Ordering::Relaxed)
    }

    /// Records a fresh timestamp and the time at which it was requested.
    pub fn update(&self, ts: Ts, asked: Moment) {
        let ahead = ts.physical_ms().saturating_sub(millis(asked));
        self.ahead_ms.store(ahead, Ordering::Relaxed);
        self.issued.fetch_max(ts, Ordering::Relaxed);
    }
}

/// Returns the timestamp to which a request raises `max_ts`, if it does.
pub fn read_ts(request: &StoreRequest) -> Option<Ts> {
    reader::read_ts(request).or_else(|| commands::read_ts(request))
}

/// Returns the highest timestamp that a request would store or raise `max_ts` to.
pub fn highest_ts(request: &StoreRequest) -> Ts {
    let highest = match request {
        StoreRequest::KvPrewrite(prewrite) => {
            let least = prewrite.min_commit_ts.max(prewrite.for_update_ts);
            prewrite.start_version.max(least)
        }
        StoreRequest::KvPessimisticLock(lock) => {
            let least = lock.min_commit_ts.max(lock.for_update_ts);
            lock.start_version.max(least)
        }
        StoreRequest::Fence(request) => request.fence.as_ref().map_or(0, |fence| fence.token),
        StoreRequest::Ingest(ingest) => ingest.start_ts,
        StoreRequest::KvCommit(commit) => commit.start_version.max(commit.commit_version),
        StoreRequest::KvBatchRollback(rollback) => rollback.start_version,
        StoreRequest::KvCleanup(cleanup) => cleanup.start_version,
        StoreRequest::KvCheckSecondaryLocks(check) => check.start_version,
        StoreRequest::KvCheckTxnStatus(check) => check_txn_status::latest_timestamp(check).0,
        StoreRequest::KvResolveLock(resolve) => {
            let infos = resolve.txn_infos.iter();
            let latest = infos.map(|info| info.txn.max(info.status)).max();
            let one = resolve.start_version.max(resolve.commit_version);
            latest.unwrap_or(0).max(one)
        }
        read => return reader::read_ts(read).unwrap_or(Ts::ZERO),
    };
    Ts(highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_advances_with_the_local_clock() {
        let (tso, second) = (TsoEstimate::default(), 1_000_000_000);
        let ts = |ms: u64| Ts::first_of_ms(ms);
        let now = Moment(7 * second);
        assert!(!tso.covers(ts(100_000), now), "nothing is known yet");
        tso.update(ts(100_000), now);
        assert!(tso.covers(Ts(ts(100_000).0 + 9), now));
        assert!(!tso.covers(ts(101_000), now));
        assert!(tso.covers(ts(101_000), Moment(8 * second)));
        assert!(!tso.covers(Ts::MAX, Moment(8 * second)));
    }
}
