//! Raw batch operations, which are atomic per request but not across regions.

use super::{RawClient, no_error, no_pair_error};
use crate::error::{Error, Result};
use crate::routing::retry::Effect;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb;

impl RawClient {
    /// Returns the values of the keys in the given order, with `None` for missing keys.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let values = raw.batch_get(["a", "nothing", "c"]).await?;
    /// assert_eq!(values.len(), 3);
    /// assert_eq!(values[1], None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<Option<Bytes>>> {
        let call = "raw batch get";
        let keyspace = &self.router.keyspace;
        let keys: Vec<Bytes> = keys
            .into_iter()
            .map(|key| keyspace.wire_key(&key.into()))
            .collect();
        let mut wanted = keys.clone();
        wanted.sort();
        wanted.dedup();
        let responses = self
            .router
            .send_sharded(call, Effect::Read, wanted, |context, keys| {
                kvrpcpb::RawBatchGetRequest {
                    context: Some(context),
                    keys,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        let mut found = BTreeMap::new();
        for (_, answer) in responses {
            let StoreResponse::RawBatchGet(response) = answer else {
                return Err(unexpected(call, &answer));
            };
            no_pair_error(call, &response.pairs)?;
            let pairs = response.pairs.into_iter();
            found.extend(pairs.map(|pair| (pair.key, pair.value)));
        }
        Ok(keys.iter().map(|key| found.get(key).cloned()).collect())
    }

    /// Writes several keys. The batch is not atomic. If a key occurs twice, its last value wins.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// raw.batch_put([("a", "1"), ("c", "3")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_put(
        &self,
        pairs: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
    ) -> Result<()> {
        let call = "raw batch put";
        let keyspace = &self.router.keyspace;
        let pairs: BTreeMap<Bytes, Bytes> = pairs
            .into_iter()
            .map(|(key, value)| (keyspace.wire_key(&key.into()), value.into()))
            .collect();
        let pairs = pairs
            .into_iter()
            .map(|(key, value)| kvrpcpb::KvPair {
                key,
                value,
                ..Default::default()
            })
            .collect();
        let responses = self
            .router
            .send_sharded(call, Effect::Idempotent, pairs, |context, pairs| {
                kvrpcpb::RawBatchPutRequest {
                    context: Some(context),
                    pairs,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        for (_, answer) in responses {
            match answer {
                StoreResponse::RawBatchPut(response) => no_error(call, &response.error)?,
                other => return Err(unexpected(call, &other)),
            }
        }
        Ok(())
    }

    /// Deletes several keys, ignoring missing ones. The batch is not atomic.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// raw.batch_delete(["a", "c"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_delete(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<()> {
        let call = "raw batch delete";
        let keyspace = &self.router.keyspace;
        let keys: Vec<Bytes> = keys
            .into_iter()
            .map(|key| keyspace.wire_key(&key.into()))
            .collect();
        let responses = self
            .router
            .send_sharded(call, Effect::Idempotent, keys, |context, keys| {
                kvrpcpb::RawBatchDeleteRequest {
                    context: Some(context),
                    keys,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        for (_, answer) in responses {
            match answer {
                StoreResponse::RawBatchDelete(response) => no_error(call, &response.error)?,
                other => return Err(unexpected(call, &other)),
            }
        }
        Ok(())
    }
}

fn unexpected(call: &'static str, response: &StoreResponse) -> Error {
    Error::Refused {
        call,
        reason: format!("unexpected response type {}", response.name()),
    }
}
