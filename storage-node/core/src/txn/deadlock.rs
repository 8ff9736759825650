//! The store's side of deadlock detection.
//!
//! Each store reports its wait-for edges to PD. PD finds cycles and picks a victim in each. The
//! store fails the victim's request with a deadlock error, and its client releases its locks.

use crate::mvcc::errors;
use crate::region::lock_wait::WaitFor;
use crate::region::registry::RegionRegistry;
use farmhash::fingerprint64;
use yadkv_proto::codec;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::time::Moment;

/// Returns the wait-for edges that are old enough to report.
pub fn wait_for_entries(registry: &RegionRegistry, now: Moment) -> Vec<WaitForEntry> {
    let views = registry.contended();
    let waits = views.iter().flat_map(|view| view.latches().waits(now));
    let entries = waits.filter_map(|(wait, time)| {
        let key = codec::decode(&wait.key).ok()?;
        Some(WaitForEntry {
            txn: wait.waiter,
            wait_for_txn: wait.holder,
            // Clients compare it with the keys that they have locked.
            key_hash: fingerprint64(&key),
            key,
            wait_time: time.as_millis() as u64,
            ..WaitForEntry::default()
        })
    });
    entries.collect()
}

/// Fails the first wait of a cycle, if it still exists.
pub fn abort_victim(registry: &RegionRegistry, cycle: &[WaitForEntry]) {
    let Some(first) = cycle.first() else { return };
    let wait = WaitFor {
        waiter: first.txn,
        holder: first.wait_for_txn,
        key: codec::encode(&first.key),
    };
    let error = errors::deadlock(cycle);
    for view in registry.contended() {
        view.latches().fail(&wait, &error);
    }
}
