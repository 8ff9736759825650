//! Raw batch operations, which are atomic per request but not across regions.

use super::{RawClient, no_error, no_pair_error, seconds};
use crate::error::{Error, Result};
use crate::routing::retry::Effect;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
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
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Bytes>>> {
        let call = "raw batch get";
        let keyspace = &self.router.keyspace;
        let keys: Vec<Bytes> = keys
            .into_iter()
            .map(|key| keyspace.wire_key(key.as_ref()))
            .collect();
        let mut wanted = keys.clone();
        wanted.sort();
        wanted.dedup();
        let responses = self
            .router
            .send_sharded(call, self.reads, wanted, |context, keys| {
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
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
    ) -> Result<()> {
        let forever = |(key, value)| (key, value, Duration::ZERO);
        self.batch_put_with_ttl(pairs.into_iter().map(forever))
            .await
    }

    /// Sets several keys like [`Self::batch_put`], each with its own TTL. A TTL is rounded up to whole
    /// seconds, and zero means that the key never expires.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// use std::time::Duration;
    ///
    /// raw.batch_put_with_ttl([("session", "ada", Duration::from_secs(60)), ("user", "ada", Duration::ZERO)]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_put_with_ttl(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>, Duration)>,
    ) -> Result<()> {
        let call = "raw batch put";
        let keyspace = &self.router.keyspace;
        let pairs: BTreeMap<Bytes, (Bytes, u64)> = pairs
            .into_iter()
            .map(|(key, value, ttl)| {
                (
                    keyspace.wire_key(key.as_ref()),
                    (value.into(), seconds(ttl)),
                )
            })
            .collect();
        let expiring = pairs.iter().filter(|(_, (_, ttl))| *ttl != 0);
        let ttls: BTreeMap<Bytes, u64> = expiring
            .map(|(key, (_, ttl))| (key.clone(), *ttl))
            .collect();
        let pairs = pairs
            .into_iter()
            .map(|(key, (value, _))| kvrpcpb::KvPair {
                key,
                value,
                ..Default::default()
            })
            .collect();
        let responses = self
            .router
            .send_sharded(
                call,
                Effect::OncePerKey,
                pairs,
                |context, pairs: Vec<kvrpcpb::KvPair>| {
                    let ttl = |pair: &kvrpcpb::KvPair| ttls.get(&pair.key).copied().unwrap_or(0);
                    kvrpcpb::RawBatchPutRequest {
                        context: Some(context),
                        ttls: if ttls.is_empty() {
                            Vec::new()
                        } else {
                            pairs.iter().map(ttl).collect()
                        },
                        pairs,
                        ..Default::default()
                    }
                    .into()
                },
            )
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
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<()> {
        let call = "raw batch delete";
        let keyspace = &self.router.keyspace;
        let keys: Vec<Bytes> = keys
            .into_iter()
            .map(|key| keyspace.wire_key(key.as_ref()))
            .collect();
        let responses = self
            .router
            .send_sharded(call, Effect::OncePerKey, keys, |context, keys| {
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
