//! Runs the Rust client's `cleanup_locks` beside the sessions, as that client's GC does.
//!
//! It also keeps the run short: the pessimistic locks of a killed Rust client have a fixed TTL of 20 s.

use crate::mixed_clients::clients::connect_rust;
use crate::mixed_clients::coverage::Event;
use crate::mixed_clients::run::{Phase, Run, within};
use crate::mixed_clients::workload::Group;
use std::time::Duration;
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{Timestamp, TimestampExt};

/// The age of the locks to resolve. It exceeds the 3 s TTL of most locks, which leaves those to the clients that meet them.
const LOCK_AGE_MS: i64 = 4000;
/// The number of groups before the current one that can have locks that have just reached that age.
const GROUPS: u64 = 6;
const INTERVAL: Duration = Duration::from_millis(500);
/// One call resolves the old transactions of a region one after another, each with retries of its own.
const CLEANUP_LIMIT: Duration = Duration::from_secs(120);

/// Resolves old locks until the future is dropped.
pub(crate) async fn clean_up_locks(run: &Run) {
    let client = connect_rust(&run.target).await;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Ok(mut old) = client.current_timestamp().await else {
            continue;
        };
        old.physical -= LOCK_AGE_MS;
        let (phase, oldest_open) = {
            let state = run.state();
            (state.phase, state.open.values().min().copied())
        };
        if phase == Phase::Paused && oldest_open.is_none() {
            continue;
        }
        // The call rolls transactions back whatever their TTL, so its safe point must stay below every open one.
        let below_open = oldest_open.map_or(u64::MAX, |start_ts| start_ts.saturating_sub(1));
        let safe_point = Timestamp::from_version(old.version().min(below_open));
        // After a region error this client scans every later region of the range again, because it keeps the range's end
        // when it shards `ScanLock`. That multiplies its requests while a store is down, so each call covers one group.
        let current = run.current_group().0;
        for group in (current.saturating_sub(GROUPS)..=current).map(Group) {
            let options = ResolveLocksOptions::default();
            let cleanup = client.cleanup_locks(group.range(), &safe_point, options);
            // The call can fail while a store is down or a region changes. The next round tries again.
            let result = within(CLEANUP_LIMIT, "cleanup_locks", cleanup).await;
            if result.is_ok_and(|result| result.resolved_locks > 0) {
                run.count(Event::LocksCleanedUp);
            }
        }
    }
}
