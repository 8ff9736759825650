//! The tenant `shop` sends requests that no client library would, in order to change, block or read `blog`.

mod background;
mod leaks;
mod shared_state;

use bytes::Bytes;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_client::runtime::CallError;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::backuppb::{Job, JobSpec, job_spec};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{self as kv, ApiVersion, Context};
use yadkv_proto::pdpb::{
    AllocIdRequest, AllocIdResponse, GetMembersRequest, GetMembersResponse, RequestHeader,
    UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse,
};
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::poll::wait_for;

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The ids of the keyspaces.
const SHOP: u8 = 1;
const BLOG: u8 = 2;

/// Returns a transactional key as it is on the wire.
fn key(keyspace: u8, key: &str) -> Bytes {
    [&[b'x', 0, 0, keyspace], key.as_bytes()].concat().into()
}

/// A cluster in which `shop` and `blog` each write their own keyspace.
struct Tenants {
    cluster: Secured,
    node: Client,
    shop: Client,
    blog: Client,
    header: Option<RequestHeader>,
}

impl Tenants {
    async fn start(settings: &[&str], commands: &[&str]) -> Self {
        let fixed_leaders = [
            "schedule.balance_leaders=false",
            "schedule.balance_load=false",
        ];
        let tenants = [
            "keyspace create shop",
            "keyspace create blog",
            "access grant shop write --keyspace shop",
            "access grant blog write --keyspace blog",
        ];
        let cluster = Secured::start(
            &[&fixed_leaders, settings].concat(),
            &[&tenants, commands].concat(),
        );
        let node = cluster.connect(NODE, "DEFAULT").await;
        let members: GetMembersResponse = node
            .admin()
            .ask("members", |header| GetMembersRequest { header }.into())
            .await
            .unwrap();
        Self {
            header: Some(RequestHeader {
                cluster_id: members.header.unwrap().cluster_id,
                ..RequestHeader::default()
            }),
            shop: cluster.connect("shop", "shop").await,
            blog: cluster.connect("blog", "blog").await,
            node,
            cluster,
        }
    }

    async fn ts(&self) -> u64 {
        self.node.timestamp().await.unwrap().version()
    }

    /// Returns the address of the leader of a key's region, and the context of a request to it.
    async fn route(&self, key: &[u8]) -> (String, Context) {
        let admin = self.node.admin();
        wait_for("the region has a leader", async || {
            let found = admin.region_by_key(codec::encode(key)).await.unwrap()?;
            let (region, peer) = (found.region?, found.leader?);
            let stores = admin.stores(false).await.unwrap();
            let store = stores.into_iter().find(|store| store.id == peer.store_id)?;
            let context = Context {
                region_id: region.id,
                region_epoch: region.region_epoch,
                peer: Some(peer),
                api_version: ApiVersion::V2.into(),
                ..Context::default()
            };
            Some((store.address, context))
        })
        .await
    }

    /// Sends a request to the leader of a key's region, until it gets a result or a refusal.
    async fn send<T, R>(
        &self,
        client: &Client,
        key: &[u8],
        request: impl Fn(Option<Box<Context>>) -> R,
    ) -> T
    where
        T: TryFrom<StoreResponse, Error = StoreResponse>,
        R: Into<StoreRequest>,
    {
        wait_for("the leader responds", async || {
            let (address, context) = self.route(key).await;
            let request = request(Some(context.into())).into();
            let response = client
                .runtime()
                .store(&address, request, CALL_TIMEOUT)
                .await
                .ok()?;
            let is_final = response
                .region_error()
                .is_none_or(|error| error.raft_entry_too_large.is_some());
            is_final.then(|| T::try_from(response).unwrap())
        })
        .await
    }

    /// Sends a request to PD's leader, and returns the response or the reason for its refusal.
    async fn ask<T>(&self, client: &Client, request: impl Into<PdRequest>) -> Result<T, String>
    where
        T: TryFrom<PdResponse, Error = PdResponse>,
    {
        let request = request.into();
        wait_for("PD's leader responds", async || {
            for address in &self.cluster.endpoints {
                match client
                    .runtime()
                    .pd(address, request.clone(), CALL_TIMEOUT)
                    .await
                {
                    Ok(response) => return Some(Ok(T::try_from(response).unwrap())),
                    Err(CallError::Refused(reason)) => return Some(Err(reason)),
                    Err(_) => {}
                }
            }
            None
        })
        .await
    }

    /// Sets a GC barrier for an hour, and returns whether PD has accepted it.
    async fn set_barrier(&self, client: &Client, name: String) -> bool {
        let request = UpdateServiceGcSafePointRequest {
            header: self.header.clone(),
            service_id: name.into(),
            safe_point: self.ts().await,
            ttl: 3600,
        };
        let response: UpdateServiceGcSafePointResponse = self.ask(client, request).await.unwrap();
        response.header.unwrap().error.is_none()
    }

    async fn allocate_id(&self, client: &Client) -> u64 {
        let request = AllocIdRequest {
            header: self.header.clone(),
            count: 1,
        };
        self.ask::<AllocIdResponse>(client, request)
            .await
            .unwrap()
            .id
    }

    async fn try_prewrite(
        &self,
        client: &Client,
        request: kv::PrewriteRequest,
    ) -> kv::PrewriteResponse {
        let routed = |context| kv::PrewriteRequest {
            context,
            ..request.clone()
        };
        self.send(client, &request.mutations[0].key, routed).await
    }

    async fn prewrite(&self, client: &Client, request: kv::PrewriteRequest) {
        let response = self.try_prewrite(client, request).await;
        assert!(
            response.region_error.is_none() && response.errors.is_empty(),
            "{response:?}"
        );
    }
}

/// Returns a prewrite of the value "new", whose locks expire at once. The first key is the primary.
fn prewrite(keys: &[Bytes], start_version: u64) -> kv::PrewriteRequest {
    let put = |key: &Bytes| kv::Mutation {
        key: key.clone(),
        value: "new".into(),
        ..Default::default()
    };
    kv::PrewriteRequest {
        mutations: keys.iter().map(put).collect(),
        primary_lock: keys[0].clone(),
        start_version,
        lock_ttl: 1,
        ..Default::default()
    }
}

/// Returns a job that its principal runs itself.
fn local_job(id: u64) -> Job {
    let spec = JobSpec {
        destination: "elsewhere".into(),
        local: true,
        kind: Some(job_spec::Kind::Import(Default::default())),
    };
    Job {
        id,
        spec: Some(spec),
        ..Job::default()
    }
}
