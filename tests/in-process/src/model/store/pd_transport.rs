//! The simulated network and threads for a store's real PD tasks.

use super::{config, schedule};
use crate::model::calls::{RpcRequest, call};
use crate::model::event::{RpcResult, StoreEvent};
use crate::model::machine::{Machine, PD_MEMBERS};
use crate::model::runtime::MachineRuntime;
use crate::model::scheduler::Shared;
use futures::channel::mpsc::Receiver;
use futures::future::{BoxFuture, Either, select};
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::{GetMembersRequest, RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_proto::yadkvpb::{SweepRequest, SweepResponse};
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::split::measure::SplitLimits;
use yadkv_storage_node_pd::{Host, Operators, Pd, Transport};

/// The time after which an idle region heartbeat stream checks its member.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The longest wait for a batch of GC.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn runtime(scheduler: &Shared, machine: Machine) -> MachineRuntime {
    MachineRuntime {
        scheduler: scheduler.clone(),
        machine,
    }
}

pub(super) fn pd_addresses() -> Vec<String> {
    (0..PD_MEMBERS)
        .map(|number| Machine::Pd(number).address())
        .collect()
}

/// Returns a store's PD client, which is configured with all members.
pub(super) fn connect(scheduler: &Shared, machine: Machine) -> Pd {
    Pd::new(Arc::new(runtime(scheduler, machine)), pd_addresses())
}

impl Transport for MachineRuntime {
    fn open_region_heartbeats(
        &self,
        address: &str,
        reports: Receiver<RegionHeartbeatRequest>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Operators, CallError>> {
        let leader = Machine::at(address).expect("PD names a simulated machine");
        let stream = HeartbeatStream {
            runtime: runtime(&self.scheduler, self.machine),
            leader,
            opened_in: tenure(&self.scheduler, leader),
            reports,
            timeout,
        };
        let operators = futures::stream::unfold(stream, |mut stream| async move {
            Some((Ok(stream.next_operator().await?), stream))
        });
        futures::future::ready(Ok(operators.boxed())).boxed()
    }

    /// The simulated network has no connections to close.
    fn retain_members(&self, _addresses: &[String]) {}
}

/// Returns a member's boot id and term. A stream breaks if either changes.
fn tenure(scheduler: &Shared, member: Machine) -> (u64, Option<u64>) {
    let scheduler = scheduler.lock();
    (
        scheduler.boot_id(member),
        scheduler.terms.get(&member).copied(),
    )
}

/// A region heartbeat stream, modelled as one call after another.
struct HeartbeatStream {
    runtime: MachineRuntime,
    leader: Machine,
    opened_in: (u64, Option<u64>),
    reports: Receiver<RegionHeartbeatRequest>,
    timeout: Duration,
}

impl HeartbeatStream {
    /// Sends the next report and returns its response, or `None` once the stream has broken.
    async fn next_operator(&mut self) -> Option<RegionHeartbeatResponse> {
        loop {
            let idle = self.runtime.sleep(KEEP_ALIVE);
            let report = match select(self.reports.next(), idle).await {
                Either::Left((report, _)) => Some(report?),
                Either::Right(_) => None,
            };
            if let Some(report) = report {
                return self.call(report.into()).await?.try_into().ok();
            }
            // Poll an idle stream's leader, in place of a keep-alive.
            let PdResponse::GetMembers(members) =
                self.call(GetMembersRequest::default().into()).await?
            else {
                return None;
            };
            if Machine::at(members.leader?.client_urls.first()?) != Some(self.leader) {
                return None;
            }
        }
    }

    async fn call(&self, request: PdRequest) -> Option<PdResponse> {
        if tenure(&self.runtime.scheduler, self.leader) != self.opened_in {
            return None;
        }
        self.runtime
            .pd(&self.leader.address(), request, self.timeout)
            .await
            .ok()
    }
}

/// A store's process, which its tasks reach through events.
#[derive(Clone)]
pub(super) struct ProcessHost {
    pub(super) scheduler: Shared,
    pub(super) machine: Machine,
    pub(super) boot_id: u64,
    pub(super) workers: u64,
}

impl ProcessHost {
    pub(super) fn notify(&self, event: StoreEvent) {
        let mut scheduler = self.scheduler.lock();
        schedule(
            &mut scheduler,
            self.machine,
            self.boot_id,
            Duration::ZERO,
            event,
        );
    }
}

impl Host for ProcessHost {
    fn send(&self, region: RegionId, input: Input) {
        self.notify(StoreEvent::Input(region, Box::new(input)));
    }

    fn broadcast(&self, input: &dyn Fn() -> Input) {
        self.notify(StoreEvent::Broadcast(
            (0..self.workers).map(|_| input()).collect(),
        ));
    }

    /// A simulated inbox is never full.
    fn offer(&self, input: &dyn Fn() -> Input) {
        self.broadcast(input);
    }

    fn resubmit(&self, pending: Box<PendingLookup>) {
        self.notify(StoreEvent::Resubmit(pending));
    }

    fn sweep(&self, request: SweepRequest) -> BoxFuture<'_, Option<SweepResponse>> {
        let request = RpcRequest::Store(request.into());
        let asked = call(
            &self.scheduler,
            self.machine,
            self.machine,
            request,
            SWEEP_TIMEOUT,
        );
        async move {
            match asked.await {
                RpcResult::Store(response) => (*response).try_into().ok(),
                _ => None,
            }
        }
        .boxed()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn split_limits(&self) -> SplitLimits {
        SplitLimits::of(&config())
    }
}
