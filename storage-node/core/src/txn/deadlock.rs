//! The store's side of deadlock detection.
//!
//! Each store reports its wait-for edges to PD. PD finds cycles and picks a victim in each. The
//! store fails the victim's request with a deadlock error, and its client releases its locks.

use crate::mvcc::errors;
use crate::region::lock_wait::{LongWait, WaitFor};
use crate::region::registry::RegionRegistry;
use bytes::Bytes;
use farmhash::fingerprint64;
use prost::Message;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use yadkv_proto::codec;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// The size of one tenant's waits in a report, which is a few thousand of them. The shortest ones are left
/// out, so that no tenant can make the report too large for PD.
const TENANT_BYTES_MAX: usize = 128 << 10;

/// Returns the wait-for edges that are old enough to report.
pub fn wait_for_entries(registry: &RegionRegistry, now: Moment) -> Vec<WaitForEntry> {
    let views = registry.contended();
    let mut waits = Vec::from_iter(views.iter().flat_map(|view| view.latches().waits(now)));
    waits.sort_by_key(|one| (Reverse(one.duration), one.wait.waiter));
    let mut tenant_bytes = BTreeMap::<_, usize>::new();
    let mut entries = Vec::new();
    for wait in waits {
        let Some(entry) = entry(&wait) else {
            continue;
        };
        if let Some(tenant) = wait.tenant {
            let bytes = tenant_bytes.entry(tenant).or_default();
            *bytes += entry.encoded_len();
            if *bytes > TENANT_BYTES_MAX {
                continue;
            }
        }
        entries.push(entry);
    }
    entries
}

fn entry(long: &LongWait) -> Option<WaitForEntry> {
    let key = codec::decode(&long.wait.key).ok()?;
    let tenant = long.tenant.as_deref().unwrap_or_default();
    Some(WaitForEntry {
        txn: long.wait.waiter.0,
        wait_for_txn: long.wait.holder.0,
        // Clients compare it with the keys that they have locked.
        key_hash: fingerprint64(&key),
        key,
        // See `yadkv_proto::tenant`.
        resource_group_tag: Bytes::copy_from_slice(tenant.as_bytes()),
        wait_time: long.duration.as_millis() as u64,
    })
}

/// Fails the first wait of a cycle, if it still exists.
pub fn abort_victim(registry: &RegionRegistry, cycle: &[WaitForEntry]) {
    let Some(first) = cycle.first() else { return };
    let wait = WaitFor {
        waiter: Ts(first.txn),
        holder: Ts(first.wait_for_txn),
        key: codec::encode(&first.key),
    };
    let without_tenant = |wait: &WaitForEntry| WaitForEntry {
        resource_group_tag: Bytes::new(),
        ..wait.clone()
    };
    let error = errors::deadlock(&Vec::from_iter(cycle.iter().map(without_tenant)));
    for view in registry.contended() {
        view.latches().fail(&wait, &error);
    }
}
