//! Pins, which keep pruning away from a backup that is being restored.
//!
//! A restore writes its pin and then reads the catalog. Pruning commits a removal and then lists the
//! pins. Either the restore finds the backup gone, or pruning finds the pin. A pin is in the repository
//! rather than in PD, because another cluster may be restoring, and it expires in case that one dies.

use super::Repository;
use crate::error::Result;
use crate::planted::{self, Planted};
use bytes::Bytes;
use std::collections::BTreeSet;

const PINS: &str = "pins";
/// The time for which a pin holds.
pub(crate) const PIN_TTL_MS: u64 = 3_600_000;

pub(crate) struct ListedPins {
    /// The backups that have a pin which still holds.
    pub(crate) pinned: BTreeSet<u64>,
    /// The names of the pins that have expired.
    pub(crate) expired: Vec<String>,
}

impl Repository {
    /// Pins a backup, and returns the pin's name.
    pub(crate) async fn pin(&self, backup_id: u64, now_ms: u64, id: u64) -> Result<String> {
        let name = format!("{PINS}/{backup_id}-{}-{id:016x}", now_ms + PIN_TTL_MS);
        self.storage.put(&name, Bytes::new()).await?;
        Ok(name)
    }

    /// Lists the pins of all restores, also those of other clusters.
    pub(crate) async fn pins(&self, now_ms: u64) -> Result<ListedPins> {
        let mut pinned = BTreeSet::new();
        let mut expired = Vec::new();
        for object in self.storage.list(PINS).await?.objects {
            let mut numbers = object.name.split('-').map(str::parse::<u64>);
            match (numbers.next(), numbers.next()) {
                _ if planted::is(Planted::PinsIgnored) => {}
                (Some(Ok(backup_id)), Some(Ok(expires_ms))) if now_ms < expires_ms => {
                    pinned.insert(backup_id);
                }
                (Some(Ok(_)), Some(Ok(_))) => expired.push(format!("{PINS}/{}", object.name)),
                // An object with any other name is not a pin, and is left alone.
                _ => {}
            }
        }
        Ok(ListedPins { pinned, expired })
    }
}
