//! The network between the fronts, which has the faults of the [cluster's](crate::network) and some of its own.
//!
//! A call fails with `NotSent` only if nobody listens when it arrives. Otherwise its request may be executed although the
//! caller has given up or crashed.

use super::server::Listening;
use crate::machine::Machine;
use crate::scheduler::Shared;
use crate::tasks::sleep;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_etcd_core::Peers;
use yadkv_etcd_core::proto::frontpb::{ForwardRequest, ForwardResponse};

/// The per mille of calls whose connection breaks while the network is flaky.
const BREAKS: u64 = 25;

pub(super) fn url(number: usize) -> String {
    format!("http://front{number}")
}

pub(super) fn number(url: &str) -> Option<usize> {
    url.strip_prefix("http://front")?.parse().ok()
}

#[derive(Clone)]
pub(super) struct SimulatedPeers {
    pub(super) scheduler: Shared,
    pub(super) listening: Listening,
    pub(super) is_flaky: Arc<AtomicBool>,
    pub(super) from: Machine,
}

impl Peers for SimulatedPeers {
    fn forward(
        &self,
        url: &str,
        request: ForwardRequest,
    ) -> BoxFuture<'static, Result<ForwardResponse, CallError>> {
        let to = number(url).expect("a head names a front");
        let (sender, receiver) = oneshot::channel();
        let mut scheduler = self.scheduler.lock();
        let random = scheduler.rngs.link(self.from, Machine::Client(to));
        let breaks = self.is_flaky.load(Ordering::Relaxed) && random.chance(BREAKS);
        // The request of a broken connection arrives at once, late, or never.
        let mut held = Some(Duration::ZERO);
        if breaks {
            let late = random.millis(1, 3000);
            held = random.pick(&[held, Some(late), None]);
        }
        let peers = self.clone();
        let travel = async move {
            let Some(held) = held else {
                return;
            };
            if let Some(result) = peers.call(to, request, held).await {
                // The caller may have given up.
                let _ = sender.send(result);
            }
        };
        scheduler.spawned.push((self.from, Box::pin(travel)));
        Box::pin(async move {
            if breaks {
                return Err(CallError::Lost("the connection broke".into()));
            }
            match receiver.await {
                Ok(result) => result,
                Err(oneshot::Canceled) => std::future::pending().await,
            }
        })
    }
}

impl SimulatedPeers {
    /// Returns `None` if the request or its response is lost.
    async fn call(
        &self,
        number: usize,
        request: ForwardRequest,
        held: Duration,
    ) -> Option<Result<ForwardResponse, CallError>> {
        let to = Machine::Client(number);
        self.cross(self.from, to, held).await?;
        let server = self.listening.lock().get(&number).cloned();
        let result = if let Some(server) = server {
            let front = server.front;
            let served = async move { front.forwarded(request).await };
            let response = server.process.run(served).await;
            response.ok_or_else(|| CallError::Lost("connection reset".into()))
        } else {
            Err(CallError::NotSent("connection refused".into()))
        };
        self.cross(to, self.from, Duration::ZERO).await?;
        Some(result)
    }

    /// Waits while a message crosses a link, or returns `None` if it is lost.
    async fn cross(&self, from: Machine, to: Machine, held: Duration) -> Option<()> {
        let delay = {
            let scheduler = &mut *self.scheduler.lock();
            let random = scheduler.rngs.link(from, to);
            scheduler.network.call(random, from, to)?
        };
        sleep(&self.scheduler, to, delay + held).await;
        Some(())
    }
}
