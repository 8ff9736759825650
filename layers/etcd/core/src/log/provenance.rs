//! Tells the last head that a front has committed from an earlier one that has taken its place.
//!
//! A restore's copy has the same bytes. But a head records the start timestamp of its transaction, and the stores know that
//! of each version. A restore, like any other way of copying rows, writes them with a timestamp of its own.
//!
//! A disaster recovery leaves the original, and loses the heads after it. But a head also records the version of its
//! region, and a rebuilt region has a far higher one.

use super::head::{Head, HeadKey};
use super::row::RowKey;
use super::storage::{Log, LogError};
use crate::error::Fatal;
use yadkv_client::Timestamp;
use yadkv_proto::keyspacepb::{LoadKeyspaceRequest, LoadKeyspaceResponse, keyspace_meta};
use yadkv_proto::kvrpcpb::{MvccInfo, Op};
use yadkv_proto::metapb::RegionEpoch;
use yadkv_proto::recovery::was_rebuilt;

impl Log {
    /// Fails if a head is a copy, or may have had successors that are lost. Returns the version of its region.
    ///
    /// It passes if the head is gone at `timestamp`, because nothing can follow it then.
    pub(crate) async fn check_original(
        &self,
        head: &Head,
        timestamp: Timestamp,
    ) -> Result<u64, LogError> {
        let snapshot = self.transactions.snapshot(timestamp);
        let Some(value) = snapshot.get(RowKey::of_head(head.key)).await? else {
            return Ok(head.region_version);
        };
        let (versions, epoch) = self.versions_of(head.key).await?;
        // There is no put while the head's own lock is not resolved yet, and a copy never has a lock.
        let put = versions.writes.iter().find(|one| one.r#type() == Op::Put);
        let is_copy = put.is_some_and(|put| Some(put.start_ts) != Head::written_at(&value));
        if is_copy || (head.region_version != 0 && was_rebuilt(head.region_version, epoch.version))
        {
            return Err(Fatal::RolledBack.into());
        }
        Ok(epoch.version)
    }

    pub(crate) async fn versions_of(
        &self,
        head: HeadKey,
    ) -> Result<(MvccInfo, RegionEpoch), LogError> {
        // This call takes a key with the prefix that the SDK gives the keyspace's transactional keys.
        let id = self.keyspace_id().await?.to_be_bytes();
        let stored_key = [b"x", &id[1..], &RowKey::of_head(head)].concat();
        Ok(self
            .client
            .admin()
            .versions_with_epoch(stored_key.into())
            .await?)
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
