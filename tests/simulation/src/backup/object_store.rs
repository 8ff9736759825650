//! An object store whose calls are slow, fail, or take effect without a response.

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::storage::memory::Memory;
use yadkv_backup::storage::{Listing, Storage};
use yadkv_backup::{Error, Result};
use yadkv_client::runtime::Runtime;

/// The chance in a thousand that a call fails before it takes effect, and that it does so afterwards.
const FAILURES: u64 = 4;
/// The chance in a thousand that a call takes seconds.
const STALLS: u64 = 20;
/// The chance in a thousand that an access to a manifest waits for another writer to create it.
const RACES: u64 = 250;

pub(super) struct FaultyStore {
    pub(super) objects: Arc<Memory>,
    pub(super) runtime: Arc<dyn Runtime>,
}

impl FaultyStore {
    /// Runs a call after a delay, even if its caller has gone by then.
    fn call<T: Send + 'static>(
        &self,
        name: &str,
        effect: impl for<'a> FnOnce(&'a Memory, &'a str) -> BoxFuture<'a, Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let objects = self.objects.clone();
        let runtime = self.runtime.clone();
        let name = name.to_owned();
        let chance = |permille| runtime.random() % 1000 < permille;
        let delay_ms = runtime.random() % if chance(STALLS) { 2000 } else { 20 };
        // Without its pin, only the grace period would protect a restore, and this test has none.
        let may_fail = !name.starts_with("pins");
        let is_rejected = may_fail && chance(FAILURES);
        let is_lost = may_fail && chance(FAILURES);
        let (sender, receiver) = oneshot::channel();
        let is_raced = name.starts_with("manifests/") && chance(RACES);
        let call = async move {
            runtime.sleep(Duration::from_millis(delay_ms)).await;
            if is_raced {
                lose_race(&objects, &*runtime, &name).await;
            }
            if !is_rejected {
                let result = effect(&objects, &name).await;
                if !is_lost {
                    let _ = sender.send(result);
                }
            }
        };
        self.runtime.spawn(call.boxed());
        let failed = |_| Err(Error::Storage("the object store has failed".into()));
        receiver
            .map(move |result| result.unwrap_or_else(failed))
            .boxed()
    }
}

/// Holds back the creation of an object until another writer has created it and checked the result, or for
/// two seconds. Random delays rarely produce this order.
async fn lose_race(objects: &Memory, runtime: &dyn Runtime, name: &str) {
    let exists = || objects.0.lock().contains_key(name);
    if exists() {
        return;
    }
    for _ in 0..10 {
        let has_lost = exists();
        runtime.sleep(Duration::from_millis(200)).await;
        if has_lost {
            return;
        }
    }
}

impl Storage for FaultyStore {
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        self.call(name, move |objects, name| objects.get(name, size_max))
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        self.call(name, |objects, name| objects.put(name, bytes))
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        self.call(name, |objects, name| objects.create(name, bytes))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.call(name, |objects, name| objects.delete(name))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        async move {
            let mut listing = self
                .call(folder, |objects, folder| objects.list(folder))
                .await?;
            // A run is far shorter than the day after which pruning takes an object for a leftover.
            listing
                .objects
                .iter_mut()
                .for_each(|object| object.modified_ms = crate::machine::EPOCH_MS);
            Ok(listing)
        }
        .boxed()
    }
}
