//! How late it is by the placement driver's clock: a transaction that names a later time does not know it from there.
//!
//! *Why*: what is committed in the future is hidden from readers until then, and every transaction that changes the key
//! meanwhile began too early. A client that counts in the wrong unit would take a key away for years.
//!
//! *Life*: a command names a timestamp that may not have been given out yet → the placement driver is asked for one → the
//! command goes on, or is refused. The answer runs on with this machine's clock, so that hardly anybody has to ask.
//!
//! *Next stop*: [`crate::front`].

use crate::txn;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::time::Moment;

/// Bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;
/// How far the two clocks may part before the placement driver is asked again.
const SLACK_MS: u64 = 50;

/// The time that it is at most, as far as it is known.
#[derive(Debug, Default)]
pub struct Present {
    /// What the placement driver's clock is ahead of this machine's, in milliseconds.
    ahead_ms: AtomicU64,
}

fn millis(moment: Moment) -> u64 {
    moment.0 / 1_000_000
}

impl Present {
    /// Whether a timestamp can have been given out.
    pub fn covers(&self, ts: u64, now: Moment) -> bool {
        let ahead = self.ahead_ms.load(Ordering::Relaxed);
        ts >> LOGICAL_BITS <= ahead.saturating_add(millis(now)).saturating_add(SLACK_MS)
    }

    /// Notes a fresh timestamp that was asked for at a moment.
    pub fn learn(&self, ts: u64, asked: Moment) {
        let ahead = (ts >> LOGICAL_BITS).saturating_sub(millis(asked));
        self.ahead_ms.store(ahead, Ordering::Relaxed);
    }
}

/// The latest time that a command would write down, or have all later commits keep away from.
pub fn named(request: &StoreRequest) -> u64 {
    match request {
        StoreRequest::KvPrewrite(prewrite) => {
            let least = prewrite.min_commit_ts.max(prewrite.for_update_ts);
            prewrite.start_version.max(least)
        }
        StoreRequest::KvPessimisticLock(lock) => {
            let least = lock.min_commit_ts.max(lock.for_update_ts);
            lock.start_version.max(least)
        }
        StoreRequest::KvCommit(commit) => commit.start_version.max(commit.commit_version),
        StoreRequest::KvBatchRollback(rollback) => rollback.start_version,
        StoreRequest::KvCleanup(cleanup) => cleanup.start_version,
        StoreRequest::KvCheckSecondaryLocks(check) => check.start_version,
        StoreRequest::KvCheckTxnStatus(check) => txn::judge::status::latest_timestamp(check),
        StoreRequest::KvResolveLock(resolve) => {
            let fates = resolve.txn_infos.iter();
            let latest = fates.map(|fate| fate.txn.max(fate.status)).max();
            let one = resolve.start_version.max(resolve.commit_version);
            latest.unwrap_or(0).max(one)
        }
        read => txn::read::reads_at(read).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_runs_on_from_the_last_answer() {
        let (present, second) = (Present::default(), 1_000_000_000);
        let ts = |ms: u64| ms << LOGICAL_BITS;
        let now = Moment(7 * second);
        assert!(!present.covers(ts(100_000), now), "nothing is known yet");
        present.learn(ts(100_000), now);
        assert!(present.covers(ts(100_000) + 9, now));
        assert!(!present.covers(ts(101_000), now));
        assert!(present.covers(ts(101_000), Moment(8 * second)));
        assert!(!present.covers(u64::MAX, Moment(8 * second)));
    }
}
