//! Keeps a write that a scan of 0.5.0 has missed from being lost in all later backups.
//!
//! A transactional base is a scan at the backup's timestamp. A store of 0.5.0 could answer it with a key as it was before
//! its last commit. Later backups add only the changes after that timestamp, so they repeat the mistake:
//!
//! | time | the cluster has | the backups restore |
//! |---|---|---|
//! | 90 | a commit that changes `k` from 1 to 2 | |
//! | 100 | `k` = 2 | `k` = 1, from a base that has missed the commit |
//! | 200 | `k` = 2 | `k` = 1, because `k` has not changed between 100 and 200 |
//!
//! Raw bases and changes come from plain engine snapshots, which miss nothing.
//!
//! Any store may lead a region and serve the scan, whichever program coordinates the backup. A backup therefore has
//! **reliable scans** only if every store was upgraded before it began. That cannot change while it runs, because PD then
//! refuses a store of 0.5.0. A backup with reliable scans never continues one without them. Until the last store is
//! upgraded, backups go on as before, because a new full one would be no better.

use crate::error::Result;
use yadkv_client::Client;
use yadkv_proto::release;

/// Returns the id of a store that may still serve the scans of 0.5.0. One that is down counts, because it may return.
pub(super) async fn unreliable_store(client: &Client) -> Result<Option<u64>> {
    let stores = client.admin().stores(false).await?;
    let store = stores
        .iter()
        .find(|store| release::entries(store) < release::RELIABLE_SCANS);
    Ok(store.map(|store| store.id))
}
