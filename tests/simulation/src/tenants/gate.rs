//! A tenant's way to the cluster. It applies the checks that PD's server makes before and after its core, which
//! depend only on the request and the policy. A store makes its own checks.

use crate::machine::{Machine, PD_MEMBERS};
use crate::sdk_runtime::SimulatedRuntime;
use crate::world::World;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::sync::Arc;
use std::time::Duration;
use yadkv_access::{Tenant, pd};
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_client::{Api, Client, Options};
use yadkv_proto::api::{PdRequest, PdResponse};

#[derive(Clone)]
pub(super) struct Gate {
    runtime: Arc<SimulatedRuntime>,
    /// Absent for the admin.
    tenant: Option<Tenant>,
}

impl Gate {
    pub(super) fn new(world: &World, client: usize, tenant: Option<Tenant>) -> Self {
        let runtime = SimulatedRuntime {
            scheduler: world.scheduler.clone(),
            machine: Machine::Client(client),
            copies: None,
        };
        Self {
            runtime: Arc::new(runtime),
            tenant,
        }
    }

    /// Connects the SDK, as soon as the faults allow it.
    pub(super) async fn connect(self, keyspace: &str) -> Client {
        let options = Options {
            api: Api::V2 {
                keyspace: keyspace.into(),
            },
            timeout: Duration::from_secs(6),
            ..Options::default()
        };
        loop {
            let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
            if let Ok(client) =
                Client::connect_with(Arc::new(self.clone()), endpoints, options.clone()).await
            {
                return client;
            }
            self.sleep_up_to(200).await;
        }
    }

    pub(super) async fn sleep_up_to(&self, ms: u64) {
        self.sleep(Duration::from_millis(1 + self.random() % ms))
            .await;
    }

    pub(super) fn violated(&self, violation: String) {
        self.runtime.scheduler.lock().violated(violation);
    }

    /// Returns the address of a store that has started.
    pub(super) fn address_of(&self, store_id: u64) -> Option<String> {
        let number = *self.runtime.scheduler.lock().stores.get(&store_id)?;
        Some(Machine::Store(number).address())
    }
}

impl Wrapper for Gate {
    fn inner(&self) -> &dyn Runtime {
        &*self.runtime
    }

    fn call_pd(
        &self,
        address: &str,
        mut request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        let Some(Tenant { name, rights }) = self.tenant.clone() else {
            return self.runtime.pd(address, request, timeout);
        };
        let now_ms = self
            .runtime
            .scheduler
            .lock()
            .clock(self.runtime.machine)
            .wall_ms;
        if let Err(refusal) = pd::authorize(&rights, &request, now_ms) {
            return ready(Err(CallError::Refused(format!("{refusal:?}")))).boxed();
        }
        pd::confine(&name, &mut request);
        let response = self.runtime.pd(address, request, timeout);
        async move {
            let mut response = response.await?;
            pd::filter(&rights, &name, &mut response);
            Ok(response)
        }
        .boxed()
    }
}
