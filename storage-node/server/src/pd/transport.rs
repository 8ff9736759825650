//! The gRPC connections of a store to PD's members.
//!
//! They do not come from the SDK's pool, because they ping an idle member and connect with a shorter
//! timeout, so that a heartbeat soon reaches another member.

use crate::clock;
use futures::channel::mpsc::Receiver;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status};
use yadkv_client::grpc::GrpcRuntime;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::grpc::call_pd;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::time::Moment;
use yadkv_storage_node_pd::{Operators, Pd, Transport};
use yadkv_tls::{Tls, error_text};
use yadkv_util::host_and_port;

/// The HTTP/2 ping interval and timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a client of these members, or an error if an address is malformed.
pub fn connect(addresses: &[String], tls: Tls) -> Result<Pd, tonic::transport::Error> {
    let transport = GrpcTransport {
        sdk: GrpcRuntime::new(tls.clone()),
        members: Mutex::default(),
        tls,
    };
    let addresses: Vec<String> = addresses
        .iter()
        .map(|one| host_and_port(one).to_owned())
        .collect();
    for address in &addresses {
        transport.channel(address)?;
    }
    Ok(Pd::new(Arc::new(transport), addresses))
}

struct GrpcTransport {
    /// Serves everything but the clock and the calls to PD.
    sdk: GrpcRuntime,
    members: Mutex<BTreeMap<String, Channel>>,
    tls: Tls,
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

impl GrpcTransport {
    fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let mut members = self.members.lock();
        if let Some(channel) = members.get(address) {
            return Ok(channel.clone());
        }
        let channel = member(address, &self.tls)?;
        members.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

impl Runtime for GrpcTransport {
    fn now(&self) -> Moment {
        clock::moment()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sdk.sleep(duration)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.sdk.spawn(task);
    }

    fn random(&self) -> u64 {
        self.sdk.random()
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        // `Tso` is a streaming call, whose stream the SDK keeps open.
        if matches!(request, PdRequest::Tso(_)) {
            return self.sdk.pd(address, request, timeout);
        }
        let channel = self.channel(address);
        async move {
            let channel = channel.map_err(|error| CallError::NotSent(error.to_string()))?;
            let late = |_| CallError::Lost("the placement driver did not answer in time".into());
            let response = tokio::time::timeout(timeout, call_pd(channel, request)).await;
            response.map_err(late)?.map_err(call_error)
        }
        .boxed()
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        self.sdk.store(address, request, timeout)
    }
}

impl Transport for GrpcTransport {
    fn open_region_heartbeats(
        &self,
        address: &str,
        reports: Receiver<RegionHeartbeatRequest>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Operators, CallError>> {
        // The stream has a connection of its own, so that a burst of reports delays no other call.
        let channel = member(address, &self.tls);
        async move {
            let channel = channel.map_err(|error| CallError::NotSent(error.to_string()))?;
            let mut leader = PdClient::new(channel);
            let late = |_| CallError::Lost("the leader did not answer".into());
            let opened = tokio::time::timeout(timeout, leader.region_heartbeat(reports)).await;
            let operators = opened.map_err(late)?.map_err(call_error)?.into_inner();
            Ok(operators.map_err(call_error).boxed())
        }
        .boxed()
    }

    fn retain_members(&self, addresses: &[String]) {
        self.members
            .lock()
            .retain(|address, _| addresses.contains(address));
    }
}

fn call_error(status: Status) -> CallError {
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument => {
            CallError::Refused(status.message().into())
        }
        Code::Unimplemented => CallError::NotServed(status.message().into()),
        _ => CallError::Lost(error_text::of_status(&status)),
    }
}
