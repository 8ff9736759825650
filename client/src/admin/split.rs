//! Manual region splits.
//!
//! The client sends each region its split keys, at most [`CUTS_MAX`] per request. After a lost
//! response it looks the region up again and resends only the keys that are not yet boundaries.
//! Requests carry the region epoch, so a delayed one cannot split twice.
//!
//! Each region gets the full [`crate::Options::timeout`]. Once one split has succeeded, a timeout
//! at a later region is reported as an unknown outcome.

use super::AdminClient;
use crate::error::{Error, Result};
use crate::routing::Target;
use crate::routing::cache::Route;
use crate::routing::retry::{Effect, Failure};
use bytes::Bytes;
use std::sync::Arc;
use yadkv_proto::api::{CUTS_MAX, StoreResponse};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb;
use yadkv_proto::metapb::Region;
#[cfg(feature = "internal")]
use yadkv_proto::pdpb;

const CALL: &str = "split regions";

impl AdminClient {
    /// Asks PD to split at routing keys and to scatter the new regions, and returns the percentage of finished splits.
    #[cfg(feature = "internal")]
    pub async fn split_and_scatter(&self, keys: &[Bytes]) -> Result<u64> {
        let request = |header| {
            pdpb::SplitAndScatterRegionsRequest {
                header,
                split_keys: keys.to_vec(),
                ..Default::default()
            }
            .into()
        };
        let response: pdpb::SplitAndScatterRegionsResponse = self.ask("pre-split", request).await?;
        Ok(response.split_finished_percentage)
    }

    /// Splits regions at the given routing keys, which may be in any order, and returns the
    /// resulting regions in key order. With `region_id`, all keys must lie in that region.
    ///
    /// Keys are sent in ascending order, at most 1,024 per request. If a key is already a boundary
    /// or cannot be one, its whole request fails with [`Error::Refused`], and earlier splits
    /// remain. A key that becomes a boundary while its response is lost counts as a success.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let parts = admin.split_regions(["m".into()], None).await?;
    /// println!("{} regions", parts.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn split_regions(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
        region_id: Option<u64>,
    ) -> Result<Vec<Region>> {
        let mut keys: Vec<Bytes> = keys.into_iter().collect();
        keys.sort();
        let mut regions = Vec::new();
        let mut rest = &keys[..];
        // The number of keys at the front of `rest` whose request got no response.
        let mut lost = 0_usize;
        let mut budget = self.router.budget(CALL, Effect::Checked);
        while let Some(first) = rest.first() {
            let target = Target::At(first.clone());
            let route = self.router.route(&mut budget, &target).await?;
            if lost > 0 && route.region.start_key == *first {
                let before = Target::Below(first.clone());
                let below = self.router.route(&mut budget, &before).await?;
                let parts = [below.region.clone(), route.region.clone()];
                add(&mut regions, first, parts);
                rest = &rest[1..];
                lost -= 1;
                budget.renew(&self.options);
                continue;
            }
            check(&route, first, region_id)?;
            let range = KeyRange::of(&route.region);
            let inside = rest.iter().take_while(|key| range.contains(key));
            let inside = inside.take(CUTS_MAX).count();
            let request = |context| {
                kvrpcpb::SplitRegionRequest {
                    context: Some(context),
                    split_keys: rest[..inside].to_vec(),
                    is_raw_kv: true,
                    ..Default::default()
                }
                .into()
            };
            let answer = self.router.attempt(&mut budget, &route, request, || {});
            match answer.await {
                Ok(response) => {
                    add(&mut regions, first, parts(response)?);
                    rest = &rest[inside..];
                    lost = lost.saturating_sub(inside);
                    budget.renew(&self.options);
                }
                Err(Failure::Final(error) | Failure::Denied(error)) => return Err(error),
                Err(Failure::Retryable(retry)) => {
                    // A boundary that already existed must not be mistaken for our split.
                    if retry.maybe_executed && route.region.start_key != *first {
                        lost = lost.max(inside);
                    }
                    budget.backoff(retry).await?;
                }
            }
        }
        Ok(regions)
    }
}

fn check(route: &Arc<Route>, key: &Bytes, wanted: Option<u64>) -> Result<()> {
    let holder = route.region.id;
    match wanted.filter(|id| *id != holder) {
        Some(other) => Err(refused(format!(
            "key {} is in region {holder}, not in region {other}",
            key.escape_ascii()
        ))),
        None => Ok(()),
    }
}

fn parts(response: StoreResponse) -> Result<Vec<Region>> {
    let StoreResponse::SplitRegion(response) = response else {
        return Err(refused(
            "the store sent a response of the wrong type".to_owned(),
        ));
    };
    match response.errors.into_iter().next() {
        Some(error) => Err(refused(error.abort)),
        None => Ok(response.regions),
    }
}

fn refused(reason: String) -> Error {
    Error::Refused { call: CALL, reason }
}

/// Appends the consecutive regions that result from a split at `key`, replacing the last entry if
/// it is their parent or a duplicate.
fn add(regions: &mut Vec<Region>, key: &[u8], more: impl IntoIterator<Item = Region>) {
    regions.pop_if(|last| KeyRange::of(last).contains(key));
    for region in more {
        if regions.last().is_some_and(|last| last.id == region.id) {
            regions.pop();
        }
        regions.push(region);
    }
}
