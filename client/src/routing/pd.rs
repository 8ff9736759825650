//! The PD client, with leader discovery and failover.
//!
//! Requests go to the presumed leader. If it does not respond, the client asks all members
//! concurrently and follows the first that names another leader. If none does, it tries the next
//! member, because followers forward requests.
//!
//! Concurrent failures share one discovery, and members of another cluster are ignored.

use super::one_cluster::{self, MEMBERS_TIMEOUT};
use super::retry::{Retry, RetryBudget, Wait};
use crate::error::Error;
use crate::runtime::{CallError, Runtime};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::{GetPrevRegionResponse, GetRegionById, PdRequest, PdResponse};
use yadkv_proto::time::Moment;
use yadkv_proto::{accesspb, keyspacepb, pdpb, recoverypb, yadkvpb};

/// The member list is refreshed at this age, so that the client survives the replacement of all
/// members.
const MEMBERS_TTL: Duration = Duration::from_secs(60);

pub(crate) struct PdClient {
    runtime: Arc<dyn Runtime>,
    endpoints: Vec<String>,
    state: Mutex<State>,
    /// Held during leader discovery.
    refreshing: futures::lock::Mutex<()>,
}

struct State {
    cluster_id: u64,
    members: Vec<String>,
    current: String,
    /// Counts changes of `current`.
    generation: u64,
    /// The time of the last `GetMembers` request.
    asked: Moment,
}

/// A PD response, or the error in its header.
pub(crate) type PdResult<T> = Result<T, pdpb::Error>;

/// A PD response, which usually has a header.
#[cfg_attr(feature = "internal", visibility::make(pub))]
pub(crate) trait WithHeader: TryFrom<PdResponse> {
    /// Returns the header, if the message has one.
    fn header(&self) -> Option<&pdpb::ResponseHeader> {
        None
    }
}

impl WithHeader for yadkvpb::ClaimV1Response {}
impl WithHeader for yadkvpb::SetRuleResponse {}
impl WithHeader for yadkvpb::ShareSettingsResponse {}

macro_rules! with_header {
    ($($name:ty $(, $inner:tt)?);* $(;)?) => {$(
        impl WithHeader for $name {
            fn header(&self) -> Option<&pdpb::ResponseHeader> {
                self$(.$inner)?.header.as_ref()
            }
        }
    )*};
}

with_header!(
    pdpb::GetMembersResponse;
    pdpb::TsoResponse;
    pdpb::GetRegionResponse;
    GetRegionById, 0;
    GetPrevRegionResponse, 0;
    pdpb::ScanRegionsResponse;
    pdpb::GetStoreResponse;
    pdpb::GetAllStoresResponse;
    pdpb::GetGcSafePointResponse;
    pdpb::UpdateGcSafePointResponse;
    keyspacepb::LoadKeyspaceResponse;
    keyspacepb::UpdateKeyspaceStateResponse;
    pdpb::AllocIdResponse;
    pdpb::SplitRegionsResponse;
    pdpb::SplitAndScatterRegionsResponse;
    pdpb::UpdateServiceGcSafePointResponse;
    pdpb::DeleteGcBarrierResponse;
    yadkvpb::MakeKeyspaceResponse;
    yadkvpb::DeleteKeyspaceResponse;
    yadkvpb::GetMetadataResponse;
    yadkvpb::GetJobsResponse;
    yadkvpb::ReportFrontResponse;
    yadkvpb::SaveJobResponse;
    yadkvpb::SetScheduleResponse;
    accesspb::ChangeAccessResponse;
    accesspb::GetAccessResponse;
    recoverypb::SyncMetadataResponse;
    recoverypb::RemoveLostStoreResponse;
);

impl PdClient {
    /// Creates a client from `host:port` addresses, without connecting.
    pub(crate) fn new(runtime: Arc<dyn Runtime>, endpoints: Vec<String>) -> Self {
        let asked = runtime.now();
        Self {
            runtime,
            state: Mutex::new(State {
                cluster_id: 0,
                members: endpoints.clone(),
                current: endpoints.first().cloned().unwrap_or_default(),
                generation: 0,
                asked,
            }),
            endpoints,
            refreshing: futures::lock::Mutex::new(()),
        }
    }

    /// Returns the cluster id, or 0 before the first response.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.state.lock().cluster_id
    }

    /// Retries until a member responds with the cluster id.
    pub(crate) fn connect<'a>(
        &'a self,
        budget: &'a mut RetryBudget,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            loop {
                budget.attempt()?;
                let asked = one_cluster::ask_members(&*self.runtime, &self.endpoints);
                let mut failures = BTreeMap::new();
                for (member, response) in budget.wait_for(asked).await?? {
                    match response {
                        Ok(response) => {
                            // If it knows no leader, it may still forward requests later.
                            self.state.lock().current = member;
                            if self.learn(response, None) {
                                return Ok(());
                            }
                        }
                        Err(CallError::NotServed(_)) => {
                            let cause =
                                "this server is not a PD member, but perhaps a store or a front";
                            failures.insert(member, cause.to_owned());
                        }
                        Err(error) => {
                            failures.insert(member, error.to_string());
                        }
                    }
                }
                if self.cluster_id() != 0 {
                    return Ok(());
                }
                let mut text = format!("no placement driver responds at {:?}", self.endpoints);
                if !failures.is_empty() {
                    text = format!("{text}: {}", describe(&failures));
                }
                budget
                    .backoff(Retry::not_executed(Wait::Exponential, text))
                    .await?;
            }
        })
    }

    /// Sends a request, with retries and failover.
    pub(crate) async fn call<T: WithHeader>(
        &self,
        budget: &mut RetryBudget,
        make: impl Fn(Option<pdpb::RequestHeader>) -> PdRequest + Sync,
    ) -> Result<PdResult<T>, Error> {
        loop {
            match answer(self.exchange(budget, &make).await?) {
                Ok(answer) => return Ok(answer),
                // The member is healthy, so no failover is needed.
                Err(retry) => budget.backoff(retry).await?,
            }
        }
    }

    /// Sends a request to one member after another, until one responds.
    fn exchange<'a>(
        &'a self,
        budget: &'a mut RetryBudget,
        make: &'a (dyn Fn(Option<pdpb::RequestHeader>) -> PdRequest + Sync),
    ) -> BoxFuture<'a, Result<PdResponse, Error>> {
        Box::pin(async move {
            if let Some(member) = self.member_to_refresh_from() {
                let request = pdpb::GetMembersRequest::default().into();
                let asked = self.runtime.pd(&member, request, MEMBERS_TIMEOUT);
                if let Ok(PdResponse::GetMembers(response)) = budget.wait_for(asked).await? {
                    self.learn(response, None);
                }
            }
            // The member that is asked last may merely be down, while another one knows the real cause.
            let mut failures = BTreeMap::new();
            loop {
                let timeout = budget.attempt()?;
                let (current, generation, cluster_id) = {
                    let state = self.state.lock();
                    (state.current.clone(), state.generation, state.cluster_id)
                };
                let header = pdpb::RequestHeader {
                    cluster_id,
                    ..Default::default()
                };
                let span = budget.span.pd_attempt(&current);
                let result = self.runtime.pd(&current, make(Some(header)), timeout).await;
                drop(span);
                let retry = match result {
                    Ok(response) => return Ok(response),
                    Err(CallError::NotSent(text)) => Retry::not_executed(Wait::None, text),
                    // Every PD request of the SDK is safe to repeat.
                    Err(CallError::Lost(text)) => Retry::not_executed(Wait::Exponential, text),
                    Err(CallError::Refused(text)) => return Err(budget.refused(text)),
                    Err(CallError::NotServed(reason)) => {
                        // A store may have moved to the member's address.
                        budget.wait_for(self.refresh(generation, None)).await?;
                        if self.state.lock().current != current {
                            continue;
                        }
                        return Err(Error::NotServed {
                            call: budget.call,
                            reason,
                        });
                    }
                };
                failures.insert(current.clone(), retry.text);
                let retry = Retry {
                    text: describe(&failures),
                    ..retry
                };
                budget
                    .wait_for(self.refresh(generation, Some(&current)))
                    .await?;
                budget.backoff(retry).await?;
            }
        })
    }

    /// Returns the member to refresh the list from, if a refresh is due. Only one caller gets it.
    fn member_to_refresh_from(&self) -> Option<String> {
        let now = self.runtime.now();
        let mut state = self.state.lock();
        if now.since(state.asked) < MEMBERS_TTL {
            return None;
        }
        state.asked = now;
        Some(state.current.clone())
    }

    /// Selects another member, unless another task has done so since `generation`.
    async fn refresh(&self, generation: u64, silent: Option<&str>) {
        let _guard = self.refreshing.lock().await;
        let members = {
            let state = self.state.lock();
            if state.generation != generation {
                return;
            }
            let mut members = state.members.clone();
            members.extend(self.endpoints.iter().cloned());
            members.sort();
            members.dedup();
            members
        };
        let mut requests: FuturesUnordered<_> = members
            .iter()
            .map(|member| {
                let request = pdpb::GetMembersRequest::default().into();
                self.runtime.pd(member, request, MEMBERS_TIMEOUT)
            })
            .collect();
        // The next request to a member that fails here reports the cause.
        while let Some(result) = requests.next().await {
            if let Ok(PdResponse::GetMembers(response)) = result
                && self.learn(response, silent)
            {
                return;
            }
        }
        // No other leader is known. The next member may forward the request or win the election.
        let mut state = self.state.lock();
        let after = members.iter().find(|member| **member > state.current);
        if let Some(next) = after.or(members.first()) {
            state.current.clone_from(next);
        }
        state.generation += 1;
    }

    /// Updates the member list. Returns true if the response names a leader other than `silent`.
    fn learn(&self, response: pdpb::GetMembersResponse, silent: Option<&str>) -> bool {
        let mut state = self.state.lock();
        let cluster_id = response
            .header
            .as_ref()
            .map_or(0, |header| header.cluster_id);
        if cluster_id == 0 || (state.cluster_id != 0 && state.cluster_id != cluster_id) {
            return false;
        }
        state.cluster_id = cluster_id;
        state.asked = self.runtime.now();
        let members: Vec<_> = response.members.iter().filter_map(client_address).collect();
        if !members.is_empty() {
            state.members = members;
        }
        let leader = response.leader.as_ref().and_then(client_address);
        match leader {
            Some(leader) if Some(leader.as_str()) != silent => {
                state.generation += u64::from(silent.is_some() || state.current != leader);
                state.current = leader;
                true
            }
            _ => false,
        }
    }
}

/// Checks a response's type and header.
fn answer<T: WithHeader>(response: PdResponse) -> Result<PdResult<T>, Retry> {
    let name = response.name();
    let Ok(response) = T::try_from(response) else {
        let text = format!("unexpected PD response type {name}");
        return Err(Retry::not_executed(Wait::Exponential, text));
    };
    match response.header().and_then(|header| header.error.clone()) {
        None => Ok(Ok(response)),
        Some(error) if error.r#type() == pdpb::ErrorType::NotBootstrapped => {
            let text = "the cluster is not bootstrapped yet: not enough stores have registered";
            Err(Retry::not_executed(Wait::Exponential, text))
        }
        Some(error) => Ok(Err(error)),
    }
}

fn client_address(member: &pdpb::Member) -> Option<String> {
    member.client_urls.first().map(|url| address(url))
}

/// Returns the `host:port` of a URL.
pub(crate) fn address(url: &str) -> String {
    let url = url.trim();
    let bare = ["http://", "https://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let url = bare.unwrap_or(url);
    url.trim_end_matches('/').to_owned()
}

/// Lists the last failure of each member, with equal ones together.
fn describe(failures: &BTreeMap<String, String>) -> String {
    let mut members_by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (member, reason) in failures {
        members_by_reason.entry(reason).or_default().push(member);
    }
    let parts = members_by_reason
        .iter()
        .map(|(reason, members)| format!("placement driver {}: {reason}", members.join(", ")));
    Vec::from_iter(parts).join("; ")
}
