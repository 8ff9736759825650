//! Detects a transaction that keeps waiting for a key after it has been unlocked.

use super::pd_transport::ProcessHost;
use crate::model::tasks::sleep;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::codec;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_storage_core::region::layout::LOCK;
use yadkv_storage_core::txn::deadlock;
use yadkv_storage_node_pd::LocalStore;

/// The number of 100 ms polls for which a waiter may wait on an unlocked key, because the unlocking
/// command may not have completed.
const UNLOCKED_POLLS_MAX: u32 = 5;

/// Polls the store's lock waits until its process exits.
pub(super) async fn watch(host: &ProcessHost, store: &LocalStore) {
    let mut unlocked_waits = BTreeMap::new();
    loop {
        sleep(&host.scheduler, host.machine, Duration::from_millis(100)).await;
        let now = host.scheduler.lock().moment(host.machine);
        let waits = deadlock::wait_for_entries(&store.dispatcher.store_state.regions, now);
        if waits.is_empty() {
            unlocked_waits.clear();
        } else {
            unlocked_waits = check(host, store, &waits, &unlocked_waits);
        }
    }
}

/// Returns the waiters on unlocked keys, each with the number of consecutive
/// polls that saw it.
fn check(
    host: &ProcessHost,
    store: &LocalStore,
    waits: &[WaitForEntry],
    before: &BTreeMap<(u64, Bytes), u32>,
) -> BTreeMap<(u64, Bytes), u32> {
    let scheduler = host.scheduler.lock();
    if scheduler.evaluating_until.get(&host.machine) >= Some(&scheduler.now) {
        // A woken waiter may still be queued for evaluation.
        return BTreeMap::new();
    }
    drop(scheduler);
    let (snapshot, views) = (
        store.kv.snapshot(),
        store.dispatcher.store_state.regions.all(),
    );
    let is_free = |key: &Bytes| {
        let key = codec::encode(key);
        // The command that unlocked the key may still hold its latch.
        let is_taken = views.iter().any(|view| view.latches().is_latched(&key));
        !is_taken && matches!(snapshot.get(LOCK, &key), Ok(None))
    };
    let waits = waits.iter().map(|wait| (wait.txn, wait.key.clone()));
    let mut unlocked_waits = BTreeMap::new();
    for wait in waits.filter(|(_, key)| is_free(key)) {
        let seen = before.get(&wait).map_or(1, |seen| seen + 1);
        if seen >= UNLOCKED_POLLS_MAX {
            let at = codec::encode(&wait.1);
            let here = views.iter().filter(|view| view.range().contains(&at));
            let here: Vec<_> = here.map(|view| (view.id(), view.eval_token())).collect();
            let violation = format!(
                "transaction {} waits for {:?} at {}, which is unlocked there: {here:?}",
                wait.0, wait.1, host.machine
            );
            host.scheduler.lock().violated(violation);
        }
        unlocked_waits.insert(wait, seen);
    }
    unlocked_waits
}
