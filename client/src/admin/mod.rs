//! Cluster administration: PD members, stores, regions, locks, the GC safe point and backups.
//!
//! Results are the protocol's own messages. Region boundaries are returned as stored, undecoded.

mod backup;
mod jobs;
mod locks;
mod split;

use crate::error::Result;
use crate::key::owned;
use crate::keyspace::Keyspace;
use crate::options::Options;
use crate::routing::cache::Route;
use crate::routing::expect;
use crate::routing::pd::{PdClient, PdResult, WithHeader};
use crate::routing::retry::{Effect, RetryBudget};
use crate::routing::{Router, Target};
use crate::runtime::Runtime;
use bytes::Bytes;
use std::sync::Arc;
use yadkv_proto::api::{GetRegionById, PdRequest, StoreResponse};
use yadkv_proto::yadkvpb::{CheckRegionRequest, CheckRegionResponse};
use yadkv_proto::{codec, kvrpcpb, metapb, pdpb};

/// A client for inspecting and administering the cluster. It is cheap to clone.
///
/// Methods about regions take *routing keys*, the form in which region boundaries are stored. A raw
/// API V1 key is its own routing key. Any other key is [encoded](yadkv_proto::codec::encode), in
/// API V2 together with its keyspace prefix.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
/// let admin = client.admin();
/// println!("{} regions", admin.regions("", 0).await?.len());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct AdminClient {
    runtime: Arc<dyn Runtime>,
    pd: Arc<PdClient>,
    options: Options,
    /// Uses raw API V1, so that routing keys pass through unchanged.
    pub(crate) router: Arc<Router>,
}

/// The members of the placement driver (PD).
///
/// ```no_run
/// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
/// let members = admin.members().await?;
/// println!("{} of {}", members.leader.map_or("no leader".into(), |one| one.name), members.members.len());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Members {
    /// The cluster id.
    pub cluster_id: u64,
    /// All members, including the leader.
    pub members: Vec<pdpb::Member>,
    /// The leader, if the responding member knows one.
    pub leader: Option<pdpb::Member>,
}

impl AdminClient {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, pd: Arc<PdClient>, options: Options) -> Self {
        let router = Router::new(runtime.clone(), pd.clone(), Keyspace::V1, options.clone());
        Self {
            runtime,
            pd,
            options,
            router: Arc::new(router),
        }
    }

    /// Returns PD's members and its leader.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for member in admin.members().await?.members {
    ///     println!("{} at {:?}", member.name, member.client_urls);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn members(&self) -> Result<Members> {
        let response: pdpb::GetMembersResponse = self
            .ask("members", |header| {
                pdpb::GetMembersRequest { header }.into()
            })
            .await?;
        Ok(Members {
            cluster_id: response.header.map_or(0, |header| header.cluster_id),
            members: response.members,
            leader: response.leader,
        })
    }

    /// Returns all stores. Permanently removed stores are included if `with_tombstones` is set.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for store in admin.stores(false).await? {
    ///     println!("store {} at {}", store.id, store.address);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn stores(&self, with_tombstones: bool) -> Result<Vec<metapb::Store>> {
        let response: pdpb::GetAllStoresResponse = self
            .ask("stores", |header| {
                pdpb::GetAllStoresRequest {
                    header,
                    exclude_tombstone_stores: !with_tombstones,
                }
                .into()
            })
            .await?;
        Ok(response.stores)
    }

    /// Returns a store and its latest statistics, or `None` if the id is unknown.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// if let Some((store, Some(stats))) = admin.store(1).await? {
    ///     println!("{} has {} bytes free", store.address, stats.available);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn store(
        &self,
        store_id: u64,
    ) -> Result<Option<(metapb::Store, Option<pdpb::StoreStats>)>> {
        let answer: PdResult<pdpb::GetStoreResponse> = self
            .call("store", |header| {
                pdpb::GetStoreRequest { header, store_id }.into()
            })
            .await?;
        Ok(answer
            .ok()
            .and_then(|response| Some((response.store?, response.stats))))
    }

    /// Returns the region that contains a routing key, or `None` if PD knows no such region.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let region = admin.region_by_key("m").await?;
    /// println!("its leader is {:?}", region.and_then(|region| region.leader));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn region_by_key(&self, key: impl AsRef<[u8]>) -> Result<Option<pdpb::Region>> {
        let region_key: Bytes = owned(key);
        let response: pdpb::GetRegionResponse = self
            .ask("region by key", |header| {
                pdpb::GetRegionRequest {
                    header,
                    region_key: region_key.clone(),
                    ..Default::default()
                }
                .into()
            })
            .await?;
        Ok(region_of(response))
    }

    /// Returns the region with this id, or `None` if there is none.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// assert_eq!(admin.region_by_id(u64::MAX).await?, None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn region_by_id(&self, region_id: u64) -> Result<Option<pdpb::Region>> {
        let response: GetRegionById = self
            .ask("region by id", |header| {
                pdpb::GetRegionByIdRequest {
                    header,
                    region_id,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        Ok(region_of(response.0))
    }

    /// Returns up to `limit` regions in key order, starting with the one that contains `start`. A
    /// limit of 0 returns all of them.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for region in admin.regions("", 10).await? {
    ///     println!("{:?}", region.region);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn regions(&self, start: impl AsRef<[u8]>, limit: u32) -> Result<Vec<pdpb::Region>> {
        let start_key: Bytes = owned(start);
        let response: pdpb::ScanRegionsResponse = self
            .ask("regions", |header| {
                pdpb::ScanRegionsRequest {
                    header,
                    start_key: start_key.clone(),
                    limit: i32::try_from(limit).unwrap_or(i32::MAX),
                    ..Default::default()
                }
                .into()
            })
            .await?;
        Ok(response.regions)
    }

    /// Runs a consistency check, which compares the replicas of the region that contains a routing
    /// key at one log index.
    ///
    /// The stores read the whole region, so set [`crate::Options::attempt_timeout`] to about a
    /// minute.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let report = admin.check_region("m").await?;
    /// println!("{report:?}");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn check_region(&self, key: impl AsRef<[u8]>) -> Result<CheckRegionResponse> {
        const CALL: &str = "check region";
        let mut budget = self.router.budget(CALL, Effect::Read);
        let request = |context, _: &Route| {
            CheckRegionRequest {
                context: Some(context),
            }
            .into()
        };
        let place = Target::At(owned(key));
        let (_, response) = self.router.send(&mut budget, &place, request).await?;
        let reason = match response {
            StoreResponse::CheckRegion(response) if response.error.is_empty() => {
                return Ok(response);
            }
            StoreResponse::CheckRegion(response) => response.error,
            _ => "the store sent a response of the wrong type".to_owned(),
        };
        Err(crate::Error::Refused { call: CALL, reason })
    }

    /// Returns a key's lock, MVCC versions and rollback records.
    ///
    /// An API V2 key must include its prefix: `x` and the three-byte keyspace id.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for version in admin.versions("x\0\0\0greeting").await?.writes {
    ///     println!("{:?} since {}", version.short_value, version.commit_ts);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn versions(&self, key: impl AsRef<[u8]>) -> Result<kvrpcpb::MvccInfo> {
        let (versions, _) = self.versions_with_epoch(owned(key)).await?;
        Ok(versions)
    }

    /// Also returns the epoch of the region that has served them.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn versions_with_epoch(
        &self,
        key: Bytes,
    ) -> Result<(kvrpcpb::MvccInfo, metapb::RegionEpoch)> {
        let mut budget = self.router.budget("versions", Effect::Read);
        let request = |context, _: &Route| {
            kvrpcpb::MvccGetByKeyRequest {
                context: Some(context),
                key: key.clone(),
            }
            .into()
        };
        let place = Target::At(codec::encode(&key));
        let (route, response) = self.router.send(&mut budget, &place, request).await?;
        let response: kvrpcpb::MvccGetByKeyResponse = expect(&budget, response)?;
        if response.error.is_empty() {
            let epoch = route.region.region_epoch.unwrap_or_default();
            Ok((response.info.unwrap_or_default(), epoch))
        } else {
            Err(budget.refused(response.error))
        }
    }

    /// Returns the GC safe point. Snapshots below this timestamp can no longer be read.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// println!("versions below {} may be gone", admin.gc_safe_point().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn gc_safe_point(&self) -> Result<u64> {
        let response: pdpb::GetGcSafePointResponse = self
            .ask("gc safe point", |header| {
                pdpb::GetGcSafePointRequest { header }.into()
            })
            .await?;
        Ok(response.safe_point)
    }

    /// Tells PD that versions replaced before `safe_point` are no longer needed, as TiKV's clients do after their own GC.
    ///
    /// On yadkv this neither starts GC nor holds it back: the safe point advances by itself, `gc.life` behind the present.
    /// [`gc_safe_point`](Self::gc_safe_point) returns it. To keep history for longer, raise `gc.life` or set a GC barrier.
    ///
    /// Returns the highest timestamp that any client has sent, capped at the present, if that lies within `gc.life` of the
    /// present. Otherwise it returns the real safe point, so a result above `safe_point` means that versions may already be gone.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let now = admin.gc_safe_point().await?;
    /// assert!(admin.update_gc_safe_point(now).await? >= now);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update_gc_safe_point(&self, safe_point: u64) -> Result<u64> {
        let response: pdpb::UpdateGcSafePointResponse = self
            .ask("update gc safe point", |header| {
                pdpb::UpdateGcSafePointRequest { header, safe_point }.into()
            })
            .await?;
        Ok(response.new_safe_point)
    }

    /// Calls PD with retries.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn ask<T: WithHeader>(
        &self,
        call: &'static str,
        make: impl Fn(Option<pdpb::RequestHeader>) -> PdRequest + Sync,
    ) -> Result<T> {
        self.call(call, make)
            .await?
            .map_err(|error| crate::Error::Refused {
                call,
                reason: error.message,
            })
    }

    async fn call<T: WithHeader>(
        &self,
        call: &'static str,
        make: impl Fn(Option<pdpb::RequestHeader>) -> PdRequest + Sync,
    ) -> Result<PdResult<T>> {
        let mut budget = RetryBudget::new(&self.runtime, &self.options, call, Effect::Read);
        self.pd.call(&mut budget, make).await
    }
}

fn region_of(response: pdpb::GetRegionResponse) -> Option<pdpb::Region> {
    Some(pdpb::Region {
        region: Some(response.region?),
        leader: response.leader,
        down_peers: response.down_peers,
        pending_peers: response.pending_peers,
        buckets: response.buckets,
    })
}
