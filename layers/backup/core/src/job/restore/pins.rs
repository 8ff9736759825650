//! The [pins](crate::repository::pins) of a running restore.
//!
//! A restore goes on without them, because the destination may be read-only.

use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::repository::Repository;
use crate::repository::pins::PIN_TTL_MS;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const RENEW_INTERVAL: Duration = Duration::from_millis(PIN_TTL_MS / 6);

pub(super) struct Pins<'a> {
    claim: &'a Claim,
    repository: &'a Repository,
    /// The name of each backup's pin, if it has one.
    names: Mutex<BTreeMap<u64, Option<String>>>,
}

impl<'a> Pins<'a> {
    pub(super) fn new(claim: &'a Claim, repository: &'a Repository) -> Self {
        Self {
            claim,
            repository,
            names: Mutex::default(),
        }
    }

    /// Pins some backups, and returns whether any of them is new.
    pub(super) async fn add(&self, mut backup_ids: BTreeSet<u64>) -> bool {
        backup_ids.retain(|id| !self.names.lock().contains_key(id));
        for id in &backup_ids {
            self.names.lock().insert(*id, None);
            if let Err(error) = self.renew(*id).await {
                self.claim.warn(format!(
                    "the backup cannot be pinned, so only the grace period protects it from pruning: {error}"
                ));
            }
        }
        !backup_ids.is_empty()
    }

    /// Renews the pins, and never returns.
    pub(super) async fn keep(&self) -> Error {
        loop {
            self.claim.client.runtime().sleep(RENEW_INTERVAL).await;
            let backup_ids = Vec::from_iter(self.names.lock().keys().copied());
            for id in backup_ids {
                if let Err(error) = self.renew(id).await {
                    tracing::warn!(backup = id, %error, "cannot renew the pin of a restore");
                }
            }
        }
    }

    pub(super) async fn release(&self) {
        let names = std::mem::take(&mut *self.names.lock());
        for name in names.into_values().flatten() {
            self.delete(&name).await;
        }
    }

    async fn renew(&self, backup_id: u64) -> Result<()> {
        let now_ms = self.claim.now_ms().await?;
        let id = self.claim.client.runtime().random();
        // The new pin is written before the old one goes, so that the backup always has one.
        let name = self.repository.pin(backup_id, now_ms, id).await?;
        let previous = self.names.lock().insert(backup_id, Some(name));
        if let Some(previous) = previous.flatten() {
            self.delete(&previous).await;
        }
        Ok(())
    }

    async fn delete(&self, name: &str) {
        if let Err(error) = self.repository.storage.delete(name).await {
            tracing::warn!(name, %error, "a pin is left to expire");
        }
    }
}
