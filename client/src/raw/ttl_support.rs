//! Finds out whether a cluster stores TTLs, without asking for one.
//!
//! A TiKV store with API V1 and without `storage.enable-ttl`, which is its default, panics on
//! `RawGetKeyTTL`. The retries of that one call would then terminate the other replicas too.
//!
//! The probe is a get with API version V1TTL. yadkv serves it like any V1 get. TiKV always refuses
//! that version, and names its own in the error. TiKV before 5.3 ignores the version, and therefore
//! cannot be told from yadkv.

use super::{RawClient, no_error};
use crate::error::Result;
use crate::key::owned;
use crate::routing::retry::Effect;
use yadkv_proto::kvrpcpb::{ApiVersion, Context, RawGetRequest, RawGetResponse};

const CALL: &str = "check for TTL support";
/// The part of TiKV's error that names its own API version, if it has no TTLs.
const TIKV_WITHOUT_TTLS: &str = "storage: V1,";
const TIKV_WITH_TTLS: &str = "storage: V1ttl,";

impl RawClient {
    /// Returns whether [`RawClient::ttl`] may be called. The client must be allowed to read `key`.
    pub async fn keeps_ttls(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        if self.router.keyspace.api_version() == ApiVersion::V2 {
            return Ok(true);
        }
        let probe = |mut context: Box<Context>, key| {
            context.set_api_version(ApiVersion::V1ttl);
            RawGetRequest {
                context: Some(context),
                key,
                ..Default::default()
            }
            .into()
        };
        let response: RawGetResponse = self.point(CALL, Effect::Read, &owned(key), probe).await?;
        if response.error.contains(TIKV_WITHOUT_TTLS) {
            return Ok(false);
        }
        if !response.error.contains(TIKV_WITH_TTLS) {
            // A wrong guess would take the cluster down, so an unknown text is an error.
            no_error(CALL, &response.error)?;
        }
        Ok(true)
    }
}
