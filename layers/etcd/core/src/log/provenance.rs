//! Tells a head that a front has committed from a copy that a restore has put in its place.
//!
//! Both have the same bytes. But a head records the start timestamp of its transaction, and the stores know that of each
//! version. A restore, like any other way of copying rows, writes them with a timestamp of its own.

use super::head::{Head, HeadKey};
use super::row::RowKey;
use super::storage::{Log, LogError};
use crate::error::Fatal;
use yadkv_client::Timestamp;
use yadkv_proto::keyspacepb::{LoadKeyspaceRequest, LoadKeyspaceResponse, keyspace_meta};
use yadkv_proto::kvrpcpb::Op;

impl Log {
    /// Fails if a head is a copy. It passes if the head is gone at `timestamp`, because nothing can follow it then.
    pub(crate) async fn check_original(
        &self,
        head: HeadKey,
        timestamp: Timestamp,
    ) -> Result<(), LogError> {
        let key = RowKey::of_head(head);
        let snapshot = self.transactions.snapshot(timestamp);
        let Some(value) = snapshot.get(key.clone()).await? else {
            return Ok(());
        };
        // This call takes a key with the prefix that the SDK gives the keyspace's transactional keys.
        let id = self.keyspace_id().await?.to_be_bytes();
        let stored_key = [b"x", &id[1..], &key].concat();
        let versions = self.client.admin().versions(stored_key).await?;
        // There is no put while the head's own lock is not resolved yet, and a copy never has a lock.
        let put = versions.writes.iter().find(|one| one.r#type() == Op::Put);
        if put.is_some_and(|put| Some(put.start_ts) != Head::written_at(&value)) {
            return Err(Fatal::RolledBack.into());
        }
        Ok(())
    }

    pub(crate) async fn keyspace_id(&self) -> Result<u32, LogError> {
        let request = |header| {
            let request = LoadKeyspaceRequest {
                header,
                name: self.keyspace.clone(),
                ..Default::default()
            };
            request.into()
        };
        let admin = self.client.admin();
        let found = admin.ask::<LoadKeyspaceResponse>("keyspace", request);
        match found.await?.keyspace.and_then(|meta| meta.keyspace) {
            Some(keyspace_meta::Keyspace::Id(id)) => Ok(id),
            _ => Err(Fatal::Deleted.into()),
        }
    }
}
