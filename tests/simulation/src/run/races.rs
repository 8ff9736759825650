//! Scripted races between the SDK's transactions, on a cluster without other faults.

use super::{finish, start};
use crate::seed::with_history;
use crate::workload::ClientTask;
use crate::workload::intercept::StoreCall;
use crate::world::World;
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_client::{Pair, ScanOptions, TransactionError};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{KeyError, KvPair};

/// Any error fails a script.
pub(super) type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Runs a script as a client of a new cluster, whose GC stays out of its way.
pub(super) fn run<F>(seed: u64, script: impl FnOnce(ClientTask) -> F) -> Result<(), String>
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let world = &mut World::new(with_history(seed), 3);
    start(world)?;
    // The attempts of this client outlast a store's wait for a lock.
    let script = script(world.client_task(3));
    finish(world, "the script", async {
        script.await.map_err(|error| error.to_string())
    })
}

/// A pessimistic lock expires, another transaction increments its key, and the key is locked again. With
/// an even seed a delayed request does that, and otherwise the application. The commit must fail.
pub fn relock(seed: u64) -> Result<(), String> {
    run(seed, |task| async move {
        let delayed: Arc<Mutex<Option<StoreCall>>> = Arc::default();
        let last_lock = delayed.clone();
        let hook = move |call: StoreCall| {
            if matches!(call.request, StoreRequest::KvPessimisticLock(_)) {
                // An identical earlier attempt may still be on its way.
                *last_lock.lock() = Some(call.clone());
            }
            async move {
                match call.request {
                    StoreRequest::KvTxnHeartBeat(_) => call.lose().await,
                    _ => call.send().await,
                }
            }
        };
        let slow = task.intercepted(hook).await.begin().await?;
        slow.get_for_update("a").await?;
        task.sleep(5000).await;

        let client = task.intercepted(StoreCall::send).await;
        let other = client.begin().await?;
        other.get_for_update("a").await?;
        other.put("a", "0 + other")?;
        other.commit().await?;

        if seed.is_multiple_of(2) {
            let delayed = delayed.lock().take().ok_or("no lock was requested")?;
            delayed.send().await?;
        } else {
            slow.lock_for_update(["a"]).await?;
        }
        slow.put("a", "0 + slow")?;
        match slow.commit().await {
            Err(TransactionError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err("lost update: a prewrite accepts a lock that was taken again".into()),
        }
    })
}

/// Removes a page's pairs if one of them is locked, and returns that error.
fn take_lock(pairs: &mut Vec<KvPair>) -> Option<Box<KeyError>> {
    let error = pairs.iter().find_map(|pair| pair.error.clone())?;
    pairs.clear();
    Some(error)
}

/// A batch get and a scan meet locks in the response's own `error` field, where TiKV reports its
/// in-memory locks. They must resolve them, and return every key.
pub fn lock_in_response_error(seed: u64) -> Result<(), String> {
    run(seed, |task| async move {
        // Without its commit requests, an async commit leaves its locks behind.
        let hook = |call: StoreCall| async move {
            match call.request {
                StoreRequest::KvCommit(_) => call.lose().await,
                _ => call.send().await,
            }
        };
        let writer = task.intercepted(hook).await;
        let moved = Arc::new(Mutex::new(0));
        let count = moved.clone();
        let hook = move |call: StoreCall| {
            let count = count.clone();
            async move {
                let mut response = call.send().await?;
                let error = match &mut response {
                    StoreResponse::KvBatchGet(page) => {
                        page.error = take_lock(&mut page.pairs);
                        &page.error
                    }
                    StoreResponse::KvScan(page) => {
                        page.error = take_lock(&mut page.pairs);
                        &page.error
                    }
                    _ => &None,
                };
                *count.lock() += usize::from(error.is_some());
                Ok(response)
            }
        };
        let reader = task.intercepted(hook).await;

        let unlocked = writer.begin().await?;
        unlocked.put("a", "unlocked")?;
        unlocked.commit().await?;
        for call in ["batch get", "scan"] {
            let locked = writer.begin().await?;
            locked.put("b", call)?;
            locked.put("q", call)?;
            locked.commit().await?;

            let snapshot = reader.begin().await?;
            let values: Vec<_> = if call == "scan" {
                let scan = snapshot.scan("", "", ScanOptions::default());
                let pairs: Vec<Pair> = scan.try_collect().await?;
                pairs.into_iter().map(|pair| pair.value).collect()
            } else {
                let values = snapshot.batch_get(["a", "b", "q"]).await?;
                values.into_iter().flatten().collect()
            };
            if values != ["unlocked", call, call] {
                return Err(format!("the {call} returns {values:?}").into());
            }
            if std::mem::take(&mut *moved.lock()) == 0 {
                return Err(format!("the {call} has met no lock").into());
            }
        }
        Ok(())
    })
}
