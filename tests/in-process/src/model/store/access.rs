//! Access control in a simulated store, with the same steps as the server: authorize the request, get it past
//! foreign locks, and conceal foreign keys in the response. Quotas are not simulated.

use super::StoreHost;
use super::pd_transport::{pd_addresses, runtime};
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use crate::model::tasks::sleep;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_access::{Tenant, responses, store};
use yadkv_client::runtime::Runtime;
use yadkv_client::{Client, Options, TransactionClient};
use yadkv_proto::access::REFUSED;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::request::tenant::{TenantCaller, conceal};
use yadkv_storage_core::request::{describe, region_error};
use yadkv_storage_node_pd::foreign_locks::{Blocked, Node};

/// The time after which the outcome of a repeated request counts as unknown.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(10);

impl StoreHost {
    /// Returns the request and its reply, unless the request is refused.
    pub(super) fn screen(
        &self,
        scheduler: &Shared,
        from: Machine,
        mut request: StoreRequest,
        reply: Reply,
    ) -> Option<(StoreRequest, Reply)> {
        let Some(tenant) = self.tenants.get(&from).cloned() else {
            return Some((request, reply));
        };
        let running = self.runs()?;
        if let Err(refusal) = store::authorize(&tenant.rights, &mut request) {
            let error = region_error::non_retryable(format!("{REFUSED}{refusal:?}"));
            running.dispatcher.reject(&request, reply, error);
            return None;
        }
        let node = StoreAsNode {
            scheduler: scheduler.clone(),
            machine: self.machine(),
            boot_id: self.boot_id(),
            resolver: running.resolver.clone(),
        };
        let copy = request.clone();
        let caller = TenantCaller {
            tenant: Some(tenant.clone()),
            respond: move |response| node.respond(tenant, copy, response, reply),
        };
        Some((request, Box::new(caller)))
    }
}

struct StoreAsNode {
    scheduler: Shared,
    machine: Machine,
    boot_id: u64,
    resolver: Arc<Mutex<Option<TransactionClient>>>,
}

impl StoreAsNode {
    fn respond(self, tenant: Tenant, request: StoreRequest, response: StoreResponse, reply: Reply) {
        let Some((kind, context)) = describe(&request) else {
            return reply.respond(response);
        };
        let (region, rights) = (context.region_id, tenant.rights.clone());
        let respond = move |response| reply.respond(conceal(&rights, kind, region, response));
        let locks = responses::foreign_locks(&tenant.rights, &response);
        let is_running = self.scheduler.lock().boot_id(self.machine) == self.boot_id;
        if locks.is_empty()
            || !store::may_encounter_foreign_lock(&tenant.rights, &request)
            || !is_running
        {
            return respond(response);
        }
        let blocked = Blocked {
            request,
            rights: tenant.rights,
            locks,
            respond: Box::new(respond),
        };
        let (scheduler, machine) = (self.scheduler.clone(), self.machine);
        let task = Box::pin(async move { blocked.serve(&self).await });
        scheduler.lock().spawned.push((machine, task));
    }

    async fn resolver(&self) -> Option<TransactionClient> {
        if let Some(connected) = self.resolver.lock().clone() {
            return Some(connected);
        }
        let runtime = Arc::new(runtime(&self.scheduler, self.machine));
        let client = Client::connect_with(runtime, pd_addresses(), Options::default()).await;
        let transactions = client.ok()?.transactions();
        Some(self.resolver.lock().get_or_insert(transactions).clone())
    }
}

impl Node for StoreAsNode {
    fn now(&self) -> Moment {
        self.scheduler.lock().moment(self.machine)
    }

    async fn sleep(&self, duration: Duration) {
        sleep(&self.scheduler, self.machine, duration).await;
    }

    async fn resolve_or_push(&self, lock: &LockInfo, read_ts: Ts) -> bool {
        // After a failure, the repeated request encounters the lock again.
        let Some(resolver) = self.resolver().await else {
            return false;
        };
        resolver
            .resolve_or_push(lock, read_ts.0)
            .await
            .unwrap_or(false)
    }

    async fn execute(&self, request: StoreRequest) -> Option<StoreResponse> {
        let runtime = runtime(&self.scheduler, self.machine);
        runtime
            .store(&self.machine.address(), request, REPEAT_TIMEOUT)
            .await
            .ok()
    }
}
