//! Refuses a tenant's load that its keyspace's storage quota would stop after the old keys have been deleted.

use crate::error::{Error, Result};
use crate::job::metadata::cluster_metadata;
use std::collections::BTreeMap;
use yadkv_client::Client;

/// `loads` has the bytes that each keyspace gets, or 0 where that is unknown.
pub(super) async fn check_quotas(client: &Client, loads: &BTreeMap<u32, u64>) -> Result<()> {
    let found = cluster_metadata(client).await?;
    let keyspaces = found.metadata.unwrap_or_default().keyspaces;
    for quota in found.quotas.iter().filter(|quota| quota.storage_bytes != 0) {
        let Some(&loaded) = loads.get(&quota.keyspace) else {
            continue;
        };
        let usage = found
            .usage
            .iter()
            .find(|usage| usage.keyspace == quota.keyspace);
        let used = usage.map_or(0, |usage| usage.storage_bytes);
        // The stores learn only later that a replacement has made room, so the present size counts too.
        if used.max(loaded) <= quota.storage_bytes {
            continue;
        }
        let keyspace = keyspaces.iter().find(|one| one.id == quota.keyspace);
        let name = keyspace.map_or("", |one| &one.name);
        return Err(Error::Refused(format!(
            "keyspace {name} has a storage quota of {} bytes, but has {used} and would get {loaded}: nothing was changed. \
             Have an admin raise the quota with `yadkv ctl keyspace quota`, or run the job",
            quota.storage_bytes
        )));
    }
    Ok(())
}
