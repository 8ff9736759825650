//! Reads the latest value of one key without a timestamp from PD.
//!
//! Such a read raises no `max_ts` and passes in-memory locks, so it neither waits for the key's writers nor makes them
//! conflict. It sees every commit that has returned, because that commit has left either a version or a lock that
//! the store reports. Two of them have no common snapshot, which is why a transaction never reads like this.

use super::{TransactionClient, TransactionError, TransactionResult};
use crate::routing::retry::Effect;
use bytes::Bytes;
use yadkv_proto::kvrpcpb::{GetRequest, GetResponse};

const CALL: &str = "transaction get";

impl TransactionClient {
    /// Returns the latest committed value of a key, as a transaction that reads only this key would. It needs one
    /// request instead of two, unless the key has a TTL.
    ///
    /// To read several keys consistently, use a [transaction](Self::begin).
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// println!("{:?}", client.transactions().get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> TransactionResult<Option<Bytes>> {
        let shared = &self.shared;
        let key = shared.router.keyspace.wire_key(key.as_ref());
        let user_key = shared.user_key(key.clone());
        let mut budget = shared.router.budget(CALL, Effect::Read);
        let request = |context| GetRequest {
            context: Some(context),
            key: key.clone(),
            version: u64::MAX,
            ..Default::default()
        };
        let response: GetResponse = shared
            .point(&mut budget, &key, |context| request(context).into())
            .await?;
        match response.error {
            // Only PD knows the time. If the value is still valid now, it was so when the store read it.
            None if response.expires_ms != 0 => {
                let now = shared.tso.timestamp().await?;
                if now.physical_ms < response.expires_ms {
                    return Ok(Some(response.value));
                }
                Box::pin(self.snapshot(now).get(user_key)).await
            }
            None => Ok((!response.not_found).then_some(response.value)),
            // A hot key may always have some lock. Only a read with a timestamp gets past the later ones.
            Some(error) if error.locked.is_some() => {
                let snapshot = self.snapshot(shared.tso.timestamp().await?);
                Box::pin(snapshot.get(user_key)).await
            }
            Some(error) => Err(TransactionError::of(CALL, *error, &key, |key| {
                shared.user_key(key)
            })),
        }
    }
}
