//! Raw counters.

use super::{RawClient, no_error, seconds};
use crate::error::{Error, Result};
use crate::key::owned;
use crate::routing::retry::Effect;
use std::time::Duration;
use yadkv_proto::kvrpcpb::{RawPutRequest, RawPutResponse};

const CALL: &str = "raw increment";

impl RawClient {
    /// Atomically adds to a key's number, and returns the result. The value is decimal text, and a missing key counts as 0.
    ///
    /// A value that is no number, or an overflow of `i64`, is [refused](Error::Refused) and changes nothing.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// println!("you are visitor {}", raw.increment("visits", 1).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64> {
        self.increment_with_ttl(key, amount, Duration::ZERO).await
    }

    /// Does the same, and makes the key expire after `ttl` unless it has an expiry already. Later increments thus do not prolong it.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let minute = std::time::Duration::from_secs(60);
    /// let is_allowed = raw.increment_with_ttl("logins/ada", 1, minute).await? <= 5;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        amount: i64,
        ttl: Duration,
    ) -> Result<i64> {
        let key = owned(key);
        if !self.router.writers.has_seen_yadkv() {
            let mut budget = self.router.budget(CALL, Effect::Read);
            self.router
                .require_yadkv(&mut budget, &self.router.keyspace.wire_key(&key))
                .await?;
        }
        let request = |context, key| {
            RawPutRequest {
                context: Some(context),
                key,
                ttl: seconds(ttl),
                increment: Some(amount),
                ..Default::default()
            }
            .into()
        };
        let response: RawPutResponse = self.point(CALL, Effect::Once, &key, request).await?;
        no_error(CALL, &response.error)?;
        response.counter.ok_or_else(|| Error::NotServed {
            call: CALL,
            reason: "the store has taken it for a put: report this bug".into(),
        })
    }
}
