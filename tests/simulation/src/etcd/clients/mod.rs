//! The applications, which call the fronts and record what they see. Each workload is a method of [`App`].
//!
//! They reach every front without delay or loss, which makes the bounds of real time as tight as they can be. To choose
//! interesting revisions and comparisons, they look at the true [`Log`].

pub(crate) mod audit;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod watches;

use super::check::log::Log;
use super::fronts::Fronts;
use super::fronts::process::Process;
use super::fronts::server::Server;
use super::history::{Answer, Call, End, History, Request, Response};
use crate::random::Random;
use crate::scheduler::Shared;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_etcd_core::Code;

/// The number of the client whose machine runs the applications.
pub(crate) const APP_CLIENT: usize = 3;
/// An application moves on after this time, so that one stalled front does not stop all of them. The answer is still
/// recorded when it comes.
const PATIENCE: Duration = Duration::from_millis(400);
/// The pause after a front has refused a connection or has failed.
const RETRY_MS: u64 = 20;

/// What the scenario tells the applications.
#[derive(Default)]
pub(crate) struct Orders {
    /// The revision after which watchers end.
    pub(crate) watch_until: Option<i64>,
    pub(crate) stop: bool,
}

#[derive(Clone)]
pub(crate) struct App {
    pub(crate) scheduler: Shared,
    pub(crate) process: Process,
    pub(crate) random: Random,
    pub(crate) fronts: Fronts,
    pub(crate) log: Arc<Mutex<Log>>,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) orders: Arc<Mutex<Orders>>,
}

impl App {
    /// Returns another application with its own random numbers.
    pub(crate) fn fork(&mut self) -> Self {
        Self {
            random: Random::new(self.random.draw()),
            ..self.clone()
        }
    }

    fn is_stopped(&self) -> bool {
        self.orders.lock().stop
    }

    pub(crate) async fn sleep_up_to(&mut self, ms: u64) {
        self.process.sleep(self.random.millis(0, ms)).await;
    }

    /// Waits for a random front that listens.
    async fn any_server(&mut self) -> Server {
        loop {
            let number = self.random.below(self.fronts.settings.fronts as u64);
            if let Some(server) = self.fronts.server(number as usize) {
                return server;
            }
            self.sleep_up_to(RETRY_MS).await;
        }
    }

    /// Starts a call and records it. The result is `None` if the call is undetermined.
    pub(crate) fn call(
        &self,
        server: &Server,
        request: Request,
    ) -> impl Future<Output = Option<Answer>> + use<> {
        self.call_until(server, request, None)
    }

    /// The same, but the call is dropped after `deadline`, as when a client disconnects.
    fn call_until(
        &self,
        server: &Server,
        request: Request,
        deadline: Option<Duration>,
    ) -> impl Future<Output = Option<Answer>> + use<> {
        let started_at = self.scheduler.lock().now;
        let mut history = self.history.lock();
        let number = history.calls.len();
        let started = history.tick();
        history.calls.push(Call {
            server: server.id,
            request: request.clone(),
            started,
            started_at,
            end: None,
        });
        let history = self.history.clone();
        let callee = server.clone();
        let served = server.process.run(async move {
            let executed = callee.execute(request);
            let result = match deadline {
                Some(deadline) => callee.process.within(deadline, executed).await?,
                None => executed.await,
            };
            let answer = match result {
                Err(error) if error.code() == Code::UNAVAILABLE => return None,
                result => result.map_err(|error| error.to_string()),
            };
            let mut history = history.lock();
            history.calls[number].end = Some(End {
                tick: history.tick(),
                answer: answer.clone(),
            });
            Some(answer)
        });
        async move { served.await.flatten() }
    }

    /// Calls a random front. The result is `None` if the call is undetermined or slow.
    async fn call_any(&mut self, request: Request) -> Option<Answer> {
        let server = self.any_server().await;
        let disconnects = self.random.chance(15);
        let deadline = disconnects.then(|| self.random.millis(0, 8));
        let call = self.call_until(&server, request, deadline);
        self.process.within(PATIENCE, call).await.flatten()
    }

    /// Repeats a call on one front until it has an answer.
    pub(crate) async fn insist(&mut self, number: usize, request: Request) -> Answer {
        loop {
            if let Some(server) = self.fronts.server(number)
                && let Some(answer) = self.call(&server, request.clone()).await
            {
                return answer;
            }
            self.sleep_up_to(RETRY_MS).await;
        }
    }

    /// The same for a call that must succeed.
    pub(crate) async fn demand(
        &mut self,
        number: usize,
        request: Request,
    ) -> Result<Response, String> {
        let answer = self.insist(number, request.clone()).await;
        answer.map_err(|error| format!("{request:?} fails: {error}"))
    }
}
