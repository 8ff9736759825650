//! The store's PD client and the tasks that use it.
//!
//! Ordinary reads and writes continue without PD; only the requests in [`lookups`] wait for it. A
//! call tries the members in turn, each for up to [`CALL_TIMEOUT`]. PD followers forward it to
//! their leader.

pub mod closing;
pub mod deadlock;
pub mod gc;
pub mod lookups;
pub mod metadata_copy;
pub mod region_heartbeat;
pub mod register;
pub mod splits;
pub mod store_heartbeat;

use crate::clock;
use crate::transport::AddressResolver;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{self, GetMembersResponse, GetStoreRequest, RequestHeader};
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_tls::Tls;
use yadkv_util::host_and_port;

/// Longest wait for one member.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The HTTP/2 ping interval and timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Width of the logical part of a timestamp.
const LOGICAL_BITS: u32 = 18;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A PD client that fails over between members.
pub struct Pd {
    /// The configured addresses, tried after the discovered ones.
    configured: Vec<String>,
    members: Mutex<Vec<(String, Channel)>>,
    tls: Tls,
    last_good: AtomicUsize,
    /// The cluster, and the newest generation of its PD that this store knows.
    generation: Mutex<(ClusterId, u64)>,
}

/// Connects (lazily) to one member.
fn member(address: &str, tls: &Tls) -> Result<Channel, tonic::transport::Error> {
    let endpoint = tls
        .endpoint(address)?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    Ok(endpoint.connect_with_connector_lazy(tls.connector()))
}

/// Converts an error in a response header into a status.
pub fn checked<T>(header: Option<&pdpb::ResponseHeader>, response: T) -> Result<T, Status> {
    match header.and_then(|header| header.error.as_ref()) {
        None => Ok(response),
        Some(error) => Err(Status::failed_precondition(error.message.clone())),
    }
}

impl Pd {
    /// A client of these members, `host:port` each.
    pub fn new(addresses: &[String], tls: Tls) -> Result<Self, tonic::transport::Error> {
        let connect = |address: &String| Ok((address.clone(), member(address, &tls)?));
        let members = addresses.iter().map(connect).collect::<Result<_, _>>()?;
        let configured = addresses.iter();
        Ok(Self {
            configured: configured
                .map(|one| host_and_port(one).to_owned())
                .collect(),
            members: Mutex::new(members),
            tls,
            last_good: AtomicUsize::new(0),
            generation: Mutex::default(),
        })
    }

    pub fn header(&self, cluster: ClusterId, store: StoreId) -> Option<RequestHeader> {
        let header = RequestHeader {
            cluster_id: cluster.0,
            sender_id: store.0,
            ..Default::default()
        };
        Some(header.with_generation(self.generation.lock().1))
    }

    /// Makes every PD of an earlier generation reject this client's requests.
    pub fn require_generation(&self, cluster: ClusterId, generation: u64) {
        let mut known = self.generation.lock();
        *known = (cluster, known.1.max(generation));
    }

    /// Tells every configured address of a rebuilt PD, so that an earlier one stops serving clients too.
    pub async fn announce_generation(&self) {
        let (members, (cluster, generation)) =
            (self.members.lock().clone(), *self.generation.lock());
        let calls = members
            .into_iter()
            .filter(|_| generation > 0)
            .map(|(_, channel)| async move {
                let request = pdpb::GetMembersRequest {
                    header: self.header(cluster, StoreId::NONE),
                };
                tokio::time::timeout(CALL_TIMEOUT, PdClient::new(channel).get_members(request))
                    .await
            });
        futures::future::join_all(calls).await;
    }

    /// Replaces the member list, keeping existing connections.
    fn update_members(&self, response: &GetMembersResponse) {
        let urls = response
            .members
            .iter()
            .filter_map(|one| one.client_urls.first());
        let mut addresses: Vec<String> = urls.map(|url| host_and_port(url).to_owned()).collect();
        addresses.sort();
        let others = self
            .configured
            .iter()
            .filter(|one| !addresses.contains(one));
        let all: Vec<String> = addresses.iter().chain(others).cloned().collect();
        let mut members = self.members.lock();
        let known = members.iter().map(|(address, _)| host_and_port(address));
        if known.eq(all.iter().map(String::as_str)) {
            return;
        }
        let connect = |address: String| {
            let known = members
                .iter()
                .find(|(known, _)| host_and_port(known) == address);
            let channel = match known {
                Some((_, channel)) => channel.clone(),
                None => member(&address, &self.tls).ok()?,
            };
            Some((address, channel))
        };
        *members = all.into_iter().filter_map(connect).collect();
    }

    /// Tries each member until one responds or rejects the request as invalid. Otherwise returns
    /// the last error.
    pub async fn call<T, F, Fut>(&self, call: F) -> Result<T, Status>
    where
        F: Fn(PdClient<Channel>) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_with_channel(|channel| call(PdClient::new(channel)))
            .await
    }

    /// Like [`Self::call`], for any service on the channel.
    pub async fn call_with_channel<T, F, Fut>(&self, call: F) -> Result<T, Status>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let first = self.last_good.load(Ordering::Relaxed);
        let mut last = Status::unavailable("no placement driver is configured");
        let members = self.members.lock().clone();
        for offset in 0..members.len() {
            let number = (first + offset) % members.len();
            match tokio::time::timeout(CALL_TIMEOUT, call(members[number].1.clone())).await {
                Ok(Ok(response)) => {
                    self.last_good.store(number, Ordering::Relaxed);
                    return Ok(response.into_inner());
                }
                Ok(Err(status))
                    if matches!(
                        status.code(),
                        Code::FailedPrecondition | Code::InvalidArgument
                    ) =>
                {
                    return Err(status);
                }
                Ok(Err(status)) => last = status,
                Err(_) => {
                    last = Status::deadline_exceeded("the placement driver did not answer in time")
                }
            }
        }
        Err(last)
    }

    /// Connects (lazily) to the member at `url`.
    pub fn member(&self, url: &str) -> Result<PdClient<Channel>, tonic::transport::Error> {
        member(url, &self.tls).map(PdClient::new)
    }

    /// Fetches a timestamp, and updates the dispatcher's estimate of PD's time.
    pub async fn timestamp(&self, dispatcher: &Dispatcher) -> Result<u64, Status> {
        let asked = clock::moment();
        let response = self.call(|mut pd| async move {
            pd.get_min_ts(pdpb::GetMinTsRequest {
                header: self.header(dispatcher.cluster, dispatcher.store),
            })
            .await
        });
        let response = response.await?;
        let now = checked(response.header.as_ref(), response.timestamp)?.unwrap_or_default();
        let now = (now.physical as u64) << LOGICAL_BITS | now.logical as u64;
        dispatcher.tso.update(now, asked);
        Ok(now)
    }

    /// Fetches and updates the member list.
    pub async fn members(&self) -> Result<GetMembersResponse, Status> {
        let cluster = self.generation.lock().0;
        let asked = self.call(|mut pd| async move {
            let request = pdpb::GetMembersRequest {
                header: self.header(cluster, StoreId::NONE),
            };
            pd.get_members(request).await
        });
        let response = asked.await?;
        self.update_members(&response);
        Ok(response)
    }
}

/// Resolves store addresses through PD.
pub struct StoreAddresses {
    pd: Arc<Pd>,
    cluster: ClusterId,
    store: StoreId,
    /// The last known addresses, used while PD is unavailable.
    known: Mutex<BTreeMap<StoreId, String>>,
}

impl StoreAddresses {
    pub fn new(pd: Arc<Pd>, record: &StoreRecord) -> Self {
        Self {
            pd,
            cluster: ClusterId(record.cluster_id),
            store: StoreId(record.store_id),
            known: Mutex::default(),
        }
    }
}

impl AddressResolver for StoreAddresses {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<String>> {
        async move {
            let request = GetStoreRequest {
                header: self.pd.header(self.cluster, self.store),
                store_id: store.0,
            };
            let ask = |mut pd: PdClient<Channel>| {
                let request = request.clone();
                async move { pd.get_store(request).await }
            };
            match self.pd.call(ask).await {
                Ok(response) => {
                    let address = response.store?.address;
                    self.known.lock().insert(store, address.clone());
                    Some(address)
                }
                Err(_) => self.known.lock().get(&store).cloned(),
            }
        }
        .boxed()
    }
}
