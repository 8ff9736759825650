//! One attempt of a request: its turn at the store, its deadline, and the wait for its response.
//!
//! A store of yadkv answers every request that it has, so sending one again would only add to its load. If the runtime
//! notices lost calls by itself, an attempt therefore outlasts `Options::attempt_timeout` for as long as PD names that store
//! as the region's leader. A slow link or a long scan then costs no second transfer.

use super::cache::Route;
use super::retry::{Effect, Failure, RetryBudget};
use super::throttle::Turn;
use super::{Router, region_error};
use crate::options::Options;
use crate::runtime::CallError;
use futures::future::{Either, select};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use yadkv_proto::api::{GetRegionById, StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{CommandPri, Context};
use yadkv_proto::time::Moment;
use yadkv_proto::{overload, pdpb};

/// A first attempt waits for admission for at most `Options::attempt_timeout` divided by this. Its refusal tells the client
/// to hold its calls back. Later attempts wait longer, because sending them costs as much again.
const PATIENCE_DIVISOR: u32 = 8;
/// The time between two questions to PD about one region's leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time for such a question. Without an answer, the attempt ends.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// PD's recent answers, by region.
pub(super) type LeaderChecks = BTreeMap<u64, LeaderCheck>;

pub(super) struct LeaderCheck {
    at: Moment,
    store: Option<u64>,
}

pub(super) fn millis(duration: Duration) -> u32 {
    // The value 0 would mean no limit.
    u32::try_from(duration.as_millis()).map_or(u32::MAX, |ms| ms.max(1))
}

impl Router {
    /// Sends a request once. `on_held_back` is called for a request that was made but not sent, if another takes its place.
    pub(crate) async fn attempt(
        &self,
        budget: &mut RetryBudget,
        route: &Route,
        make: impl Fn(Box<Context>) -> StoreRequest,
        on_held_back: impl Fn(),
    ) -> Result<StoreResponse, Failure> {
        let store = route.leader().store_id;
        let make = |budget: &RetryBudget| {
            let mut context = self.context(budget, route);
            context.write_id = budget.write_id();
            make(context)
        };
        let mut request = make(budget);
        let address = self
            .address(budget, store)
            .await
            .map_err(Failure::Final)?
            .ok_or_else(|| self.unknown_store(route))?;
        let is_exempt = self.is_urgent || request.frees_resources();
        let mut turn = None;
        if self.throttle.is_active() && !is_exempt {
            turn = self.join_line(budget, store);
            // If a leader moves, its whole backlog follows. That must not reach the next store at once.
            if turn.is_none() && self.is_late(budget) {
                self.throttle
                    .begin((store, budget.call), self.runtime.now());
                turn = self.join_line(budget, store);
            }
        }
        if let Some(turn) = &mut turn
            && !turn.is_due()
        {
            // A request states times, such as the TTL of its locks, so it is made again after the wait.
            drop(request);
            on_held_back();
            let waited = Box::pin(budget.wait_for_turn(turn, store)).await;
            request = make(budget);
            waited.map_err(Failure::Final)?;
        }

        let attempt_timeout = budget.attempt().map_err(Failure::Final)?;
        let mut timeout = attempt_timeout;
        // TiKV gives some of these fields another meaning, and does not drop what has waited too long.
        if self.writers.has_seen_yadkv() {
            if self.runtime.detects_lost_calls() {
                timeout = timeout.max(budget.time_for_attempt());
            }
            if let Some(context) = request.context_mut() {
                let patience = self.options.attempt_timeout / PATIENCE_DIVISOR;
                context.timeout_ms = millis(timeout);
                if budget.is_first_attempt() && !is_exempt {
                    context.busy_threshold_ms = millis(patience);
                }
                if self.is_urgent {
                    context.set_priority(CommandPri::High);
                } else if turn.is_some() && self.is_late(budget) {
                    // The backlog of an overload must not delay the calls that come after it.
                    context.set_priority(CommandPri::Low);
                }
            }
        }

        let span = budget.span.attempt(route.region.id, store);
        let call = self.runtime.store(&address, request, timeout);
        let result = if timeout > attempt_timeout {
            let replaced = pin!(self.until_replaced(route, attempt_timeout));
            match select(call, replaced).await {
                Either::Left((result, _)) => result,
                Either::Right((error, _)) => Err(error),
            }
        } else {
            call.await
        };
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                span.record("error", tracing::field::display(&error));
                return Err(self.transport_failure(budget, route, &address, error));
            }
        };

        let error = response.take_region_error();
        let is_refused = error.as_deref().is_some_and(overload::is_cause_of);
        if let Some(turn) = turn {
            turn.end(is_refused, self.runtime.now());
        } else if is_refused && !is_exempt {
            self.throttle
                .begin((store, budget.call), self.runtime.now());
        }
        match error {
            None => Ok(response),
            Some(error) => {
                span.record("error", &error.message);
                Err(region_error::handle(self, budget, route, *error))
            }
        }
    }

    fn is_late(&self, budget: &RetryBudget) -> bool {
        budget.elapsed() >= self.options.attempt_timeout
    }

    /// Returns a call's place in the line for a store, or `None` if the store is not overloaded.
    pub(super) fn join_line(&self, budget: &RetryBudget, store: u64) -> Option<Turn> {
        let key = (store, budget.call);
        self.throttle.join(key, budget.place(), self.runtime.now())
    }

    /// Completes once an attempt has had its time, and its store may no longer lead the region.
    async fn until_replaced(&self, route: &Route, attempt_timeout: Duration) -> CallError {
        self.runtime.sleep(attempt_timeout).await;
        let mut waited = attempt_timeout;
        while Box::pin(self.leading_store(route.region.id)).await == Some(route.leader().store_id) {
            self.runtime.sleep(CHECK_INTERVAL).await;
            waited += CHECK_INTERVAL;
        }
        CallError::Lost(format!("timed out after {waited:.1?}"))
    }

    /// Returns the store on which PD knows a region's leader. The calls that wait for one region share a request.
    async fn leading_store(&self, region_id: u64) -> Option<u64> {
        let options = Options {
            timeout: CHECK_TIMEOUT,
            observer: None,
            ..self.options.clone()
        };
        let mut budget = RetryBudget::new(&self.runtime, &options, "find leader", Effect::Read);
        let checks = &self.leader_checks[region_id as usize % self.leader_checks.len()];
        let mut checks = budget.wait_for(checks.lock()).await.ok()?;
        let now = self.runtime.now();
        if let Some(check) = checks.get(&region_id)
            && now.since(check.at) < CHECK_INTERVAL
        {
            return check.store;
        }
        let request = |header| {
            pdpb::GetRegionByIdRequest {
                header,
                region_id,
                ..Default::default()
            }
            .into()
        };
        // Whatever keeps PD from answering, the other peers may know better.
        let found: Option<GetRegionById> = match self.pd.call(&mut budget, request).await {
            Ok(Ok(found)) => Some(found),
            Ok(Err(_)) | Err(_) => None,
        };
        let store = found.and_then(|found| Some(found.0.leader?.store_id));
        let at = self.runtime.now();
        checks.retain(|_, check| at.since(check.at) < CHECK_INTERVAL);
        checks.insert(region_id, LeaderCheck { at, store });
        store
    }
}
