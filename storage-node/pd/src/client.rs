//! A PD client that fails over between members.
//!
//! A call tries the members in turn, each for up to [`CALL_TIMEOUT`]. PD followers forward it to
//! their leader. An address at which another cluster's PD answers counts as a failed member.

use futures::channel::mpsc::Receiver;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered, StreamExt};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::extensionpb::Evidence;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::pdpb::{
    self, GetMembersResponse, RegionHeartbeatRequest, RegionHeartbeatResponse, RequestHeader,
};
use yadkv_proto::recoverypb::MetadataCopy;
use yadkv_proto::time::Moment;
use yadkv_util::host_and_port;

/// Longest wait for one member.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The start of the refusal that PD gives to a store of another cluster.
const CLUSTER_MISMATCH: &str = "mismatch cluster id";

/// The responses of a region heartbeat stream. It ends or fails if the member stops leading.
pub type Operators = BoxStream<'static, Result<RegionHeartbeatResponse, CallError>>;

/// The SDK's runtime, with what only a store needs.
///
/// [`Runtime::now`] must be the clock of the store's Raft workers, because the tasks compare their
/// moments with those of the workers.
pub trait Transport: Runtime {
    /// Opens a region heartbeat stream to a member within `timeout`.
    fn open_region_heartbeats(
        &self,
        address: &str,
        reports: Receiver<RegionHeartbeatRequest>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Operators, CallError>>;

    /// Closes the connections to all other members.
    fn retain_members(&self, addresses: &[String]);
}

/// A PD client that fails over between members.
pub struct Pd {
    pub(crate) transport: Arc<dyn Transport>,
    /// The configured addresses, tried after the discovered ones.
    configured: Vec<String>,
    members: Mutex<Vec<String>>,
    last_good: AtomicUsize,
    /// The cluster, and the newest generation of its PD that this store knows.
    generation: Mutex<(ClusterId, u64)>,
    /// The state of PD in the store's copy of the metadata.
    evidence: Mutex<Evidence>,
    /// The times of the first and of the last response since PD was last silent.
    contact: Mutex<Option<Contact>>,
    is_sync_wanted: AtomicBool,
    sync_task: AtomicWaker,
}

/// The silence that interrupts the contact with PD. The store asks for its metadata every second.
pub(crate) const SILENCE: Duration = Duration::from_millis(2500);

/// A period in which PD's leader has responded steadily.
#[derive(Clone, Copy)]
pub(crate) struct Contact {
    pub(crate) first: Moment,
    pub(crate) last: Moment,
}

/// Converts an error in a response header into a refusal.
pub(crate) fn check(header: Option<&pdpb::ResponseHeader>) -> Result<(), CallError> {
    match header.and_then(|header| header.error.as_ref()) {
        None => Ok(()),
        Some(error) => Err(CallError::Refused(error.message.clone())),
    }
}

/// Returns an error's text without its class, for a log line.
pub(crate) fn reason(error: &CallError) -> &str {
    match error {
        CallError::NotSent(reason)
        | CallError::Lost(reason)
        | CallError::Refused(reason)
        | CallError::NotServed(reason) => reason,
    }
}

/// Returns an error after which the caller tries again.
pub(crate) fn unavailable(reason: &str) -> CallError {
    CallError::NotSent(reason.into())
}

fn cluster_of(response: &GetMembersResponse) -> ClusterId {
    let header = response.header.as_ref();
    ClusterId(header.map_or(0, |header| header.cluster_id))
}

/// Returns the `host:port` of a member.
pub(crate) fn address_of(member: &pdpb::Member) -> Option<String> {
    Some(host_and_port(member.client_urls.first()?).to_owned())
}

impl Pd {
    /// A client of these members, `host:port` each.
    pub fn new(transport: Arc<dyn Transport>, addresses: Vec<String>) -> Self {
        Self {
            transport,
            members: Mutex::new(addresses.clone()),
            configured: addresses,
            last_good: AtomicUsize::new(0),
            generation: Mutex::default(),
            evidence: Mutex::default(),
            contact: Mutex::default(),
            is_sync_wanted: AtomicBool::new(false),
            sync_task: AtomicWaker::new(),
        }
    }

    pub fn header(&self, cluster: ClusterId, store: StoreId) -> Option<RequestHeader> {
        let header = RequestHeader {
            cluster_id: cluster.0,
            sender_id: store.0,
            evidence: Some(Box::new(*self.evidence.lock())),
            ..Default::default()
        };
        Some(header.with_generation(self.generation.lock().1))
    }

    /// Makes every PD of an earlier generation reject this client's requests.
    pub fn require_generation(&self, cluster: ClusterId, generation: u64) {
        let mut known = self.generation.lock();
        *known = (cluster, known.1.max(generation));
    }

    /// Makes every PD that lacks the state in this copy reject the client's requests.
    pub fn require_state(&self, cluster: ClusterId, copy: &MetadataCopy) {
        self.require_generation(cluster, copy.version().0);
        if let Some(metadata) = &copy.metadata {
            *self.evidence.lock() = metadata.evidence();
        }
    }

    /// Makes the store refresh its copy of the metadata now.
    pub(crate) fn request_sync(&self) {
        self.is_sync_wanted.store(true, Ordering::SeqCst);
        self.sync_task.wake();
    }

    /// Completes after [`Self::request_sync`]. Only one task may wait for this.
    pub(crate) fn sync_requested(&self) -> impl Future<Output = ()> + Unpin {
        poll_fn(|context| {
            self.sync_task.register(context.waker());
            if self.is_sync_wanted.swap(false, Ordering::SeqCst) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
    }

    pub(crate) fn contact(&self) -> Option<Contact> {
        *self.contact.lock()
    }

    fn record_contact(&self) {
        let now = self.now();
        let mut contact = self.contact.lock();
        let unbroken = contact.filter(|known| now.since(known.last) < SILENCE);
        *contact = Some(Contact {
            first: unbroken.map_or(now, |known| known.first),
            last: now,
        });
    }

    /// Sends a read to all members at once, so that a silent one costs no time. Returns the first response, or else
    /// a refusal if there is one.
    pub(crate) async fn call_any(
        &self,
        request: PdRequest,
        timeout: Duration,
    ) -> Result<PdResponse, CallError> {
        let members = self.members.lock().clone();
        let ask = |address: &String| self.transport.pd(address, request.clone(), timeout);
        let mut calls: FuturesUnordered<_> = members.iter().map(ask).collect();
        let mut failure = unavailable("no placement driver is configured");
        while let Some(result) = calls.next().await {
            match result {
                Ok(response) => return Ok(response),
                Err(_) if matches!(failure, CallError::Refused(_)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Tells every configured address of a rebuilt PD, so that an earlier one stops serving clients too.
    pub(crate) async fn announce_generation(&self) {
        let (cluster, generation) = *self.generation.lock();
        if generation == 0 {
            return;
        }
        let request = pdpb::GetMembersRequest {
            header: self.header(cluster, StoreId::NONE),
        };
        let members = self.members.lock().clone();
        let ask = |address: &String| {
            self.transport
                .pd(address, request.clone().into(), CALL_TIMEOUT)
        };
        let calls: Vec<_> = members.iter().map(ask).collect();
        // Only the request matters, and the next announcement repeats it.
        futures::future::join_all(calls).await;
    }

    /// Replaces the member list, keeping existing connections.
    fn update_members(&self, response: &GetMembersResponse) {
        let mut addresses: Vec<String> = response.members.iter().filter_map(address_of).collect();
        addresses.sort();
        let others = self
            .configured
            .iter()
            .filter(|one| !addresses.contains(one));
        let all: Vec<String> = addresses.iter().chain(others).cloned().collect();
        self.transport.retain_members(&all);
        *self.members.lock() = all;
    }

    /// Tries each member until one responds or rejects the request as invalid. Otherwise returns
    /// the last error, with the reasons of all members.
    pub async fn call<T>(&self, request: impl Into<PdRequest>) -> Result<T, CallError>
    where
        T: TryFrom<PdResponse, Error = PdResponse>,
    {
        T::try_from(self.fail_over(request.into()).await?)
            .map_err(|other| CallError::Lost(format!("unexpected response {}", other.name())))
    }

    async fn fail_over(&self, request: PdRequest) -> Result<PdResponse, CallError> {
        let first = self.last_good.load(Ordering::Relaxed);
        let mut last = unavailable("no placement driver is configured");
        // The member that is asked last may merely be down, while another one knows the real cause.
        let mut reasons = Vec::new();
        // The caller gets this only if no member of our own cluster responds.
        let mut from_other_cluster = None;
        let members = self.members.lock().clone();
        for offset in 0..members.len() {
            let number = (first + offset) % members.len();
            let address = &members[number];
            match self
                .transport
                .pd(address, request.clone(), CALL_TIMEOUT)
                .await
            {
                Ok(PdResponse::GetMembers(response)) if self.is_of_other_cluster(&response) => {
                    from_other_cluster = Some(Ok(PdResponse::GetMembers(response)));
                }
                Err(CallError::Refused(reason)) if reason.starts_with(CLUSTER_MISMATCH) => {
                    let reason = format!("{address} belongs to another cluster: {reason}");
                    from_other_cluster = Some(Err(CallError::Refused(reason)));
                }
                Ok(response) => {
                    self.last_good.store(number, Ordering::Relaxed);
                    // A member lists the others even without a leader.
                    if !matches!(response, PdResponse::GetMembers(_)) {
                        self.record_contact();
                    }
                    return Ok(response);
                }
                Err(refusal @ CallError::Refused(_)) => return Err(refusal),
                Err(error) => {
                    reasons.push(format!("{address}: {}", reason(&error)));
                    last = error;
                }
            }
        }
        if reasons.len() > 1 {
            let (CallError::NotSent(text)
            | CallError::Lost(text)
            | CallError::Refused(text)
            | CallError::NotServed(text)) = &mut last;
            *text = reasons.join("; ");
        }
        from_other_cluster.unwrap_or(Err(last))
    }

    /// Returns whether both clusters are known, and differ. PD lists its members for any caller.
    fn is_of_other_cluster(&self, response: &GetMembersResponse) -> bool {
        let ours = self.generation.lock().0;
        let theirs = cluster_of(response);
        ours.0 != 0 && theirs.0 != 0 && ours != theirs
    }

    /// Fetches and updates the member list.
    pub(crate) async fn members(&self) -> Result<GetMembersResponse, CallError> {
        let response = self.members_of_any_cluster().await?;
        if self.is_of_other_cluster(&response) {
            return Err(unavailable("only the PD of another cluster responds"));
        }
        Ok(response)
    }

    /// Returns the id of our own cluster if one of its members responds, and otherwise that of another.
    /// It is 0 while PD has none.
    pub(crate) async fn cluster_id(&self) -> Result<ClusterId, CallError> {
        Ok(cluster_of(&self.members_of_any_cluster().await?))
    }

    async fn members_of_any_cluster(&self) -> Result<GetMembersResponse, CallError> {
        let cluster = self.generation.lock().0;
        let request = pdpb::GetMembersRequest {
            header: self.header(cluster, StoreId::NONE),
        };
        let response = self.call(request).await?;
        // Another cluster's list would replace the discovered addresses of our own members.
        if !self.is_of_other_cluster(&response) {
            self.update_members(&response);
        }
        Ok(response)
    }

    pub(crate) fn now(&self) -> Moment {
        self.transport.now()
    }

    pub(crate) fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.transport.sleep(duration)
    }

    pub(crate) fn back_off(&self, backoff: &mut Backoff) -> BoxFuture<'static, ()> {
        self.sleep(self.delay(backoff))
    }

    pub(crate) fn delay(&self, backoff: &mut Backoff) -> Duration {
        backoff.delay(self.transport.random())
    }

    pub(crate) fn sleep_until(&self, moment: Moment) -> BoxFuture<'static, ()> {
        self.sleep(moment.since(self.now()))
    }
}
