//! Takes all live stores through the steps of a recovery.
//!
//! A plan is **decided** once every store has staged it, and no store executes it before that. A later
//! coordinator therefore either finds the plan decided and finishes it, or may replace it. Its higher
//! ballot stops the earlier coordinator.
//!
//! The coordinator of plan P dies, and the next one finds:
//!
//! | store 1 | store 2 | conclusion |
//! |---|---|---|
//! | staged P | frozen | No store can have executed P, so a new plan replaces it. |
//! | staged P | staged P | P is decided, and PD may have removed its lost stores. It is finished. |
//! | executed P | staged P | Store 1 has deleted its retired replicas, so only P fits. It is finished. |

use crate::report::{Error, Result};
use futures::future::{join_all, try_join_all};
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::recoverypb::{
    Inventory, Phase, Plan, RecoverRequest, RecoverResponse, RecoveryRecord, Step,
};

/// The time for which a store may refuse connections before it counts as down. It covers a restart.
const DOWN_AFTER: Duration = Duration::from_secs(15);
/// The time for one step. It is below the time after which the frozen stores thaw by themselves.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The wait for a store that is said to be lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which the stores may still report contact with a server that has just stopped.
const CONTACT_LINGERS: Duration = Duration::from_secs(12);

pub(crate) struct Stores {
    runtime: Arc<dyn Runtime>,
    addresses: Vec<String>,
    /// The latest inventory from each address.
    pub(crate) inventories: Vec<Inventory>,
    ballot: u64,
}

pub(crate) struct Identity {
    pub(crate) cluster_id: u64,
    pub(crate) store_id: u64,
}

/// Returns the identity of the store at an address, if one responds at once.
pub(crate) async fn probe(runtime: &dyn Runtime, address: &str) -> Option<Identity> {
    let response = runtime
        .store(address, RecoverRequest::default().into(), PROBE_TIMEOUT)
        .await;
    // A failure is the expected answer, because the store is said to be lost.
    let inventory = RecoverResponse::try_from(response.ok()?).ok()?.inventory?;
    Some(Identity {
        cluster_id: inventory.cluster_id,
        store_id: inventory.store_id,
    })
}

/// Returns an objection if a store still hears from one of the `lost` ones.
pub(crate) fn hears_from(lost: &[u64], store: &Inventory) -> Option<String> {
    let alive = lost.iter().find(|id| store.live_stores.contains(id))?;
    Some(format!(
        "store {alive} is not lost, because store {} still hears from it",
        store.store_id
    ))
}

/// Returns whether this is the empty plan with which [`Stores::finish`] replaces an undecided one.
fn is_cancellation(plan: &Plan) -> bool {
    *plan
        == Plan {
            ballot: plan.ballot,
            ..Plan::default()
        }
}

fn decided_plan<'a>(records: &[&'a RecoveryRecord]) -> Option<&'a Plan> {
    let plans = records.iter().filter_map(|record| record.plan.as_ref());
    let plan = plans.max_by_key(|plan| plan.ballot)?;
    // A store with a salvaged log cannot thaw, and so keeps a cancellation. Finishing that would report a
    // recovery that has recovered nothing.
    if is_cancellation(plan) {
        return None;
    }
    // A store drops its plan when it thaws, but its execution proves that all had staged it.
    let is_executed = records.iter().any(|record| record.executed == plan.ballot);
    let is_staged = records
        .iter()
        .all(|record| record.plan.as_ref() == Some(plan));
    (is_executed || is_staged).then_some(plan)
}

impl Stores {
    /// Collects the inventories without changing anything. It fails if an objection persists.
    pub(crate) async fn inspect(
        runtime: Arc<dyn Runtime>,
        addresses: Vec<String>,
        objection: impl Fn(&Inventory) -> Option<String>,
    ) -> Result<Self> {
        if addresses.is_empty() {
            return Err(Error::Failed(
                "no store is left: restore a backup into a new cluster".into(),
            ));
        }
        let inventories = vec![Inventory::default(); addresses.len()];
        let started = runtime.now();
        let mut stores = Self {
            runtime,
            addresses,
            inventories,
            ballot: 0,
        };
        let mut backoff = Backoff::USUAL;
        loop {
            stores.inventories = stores.on_all(Step::Inspect, None).await?;
            match stores.inventories.iter().find_map(&objection) {
                None => return Ok(stores),
                Some(reason) if stores.runtime.now().since(started) > CONTACT_LINGERS => {
                    return Err(Error::Failed(reason));
                }
                Some(_) => {
                    stores
                        .runtime
                        .sleep(backoff.delay(stores.runtime.random()))
                        .await
                }
            }
        }
    }

    fn records(&self) -> impl Iterator<Item = &RecoveryRecord> {
        self.inventories
            .iter()
            .filter_map(|store| store.record.as_ref())
    }

    pub(crate) fn all_serve(&self) -> bool {
        self.records()
            .all(|record| record.phase() == Phase::Serving)
    }

    /// Returns the plan that an earlier coordinator has decided but not finished.
    pub(crate) fn decided(&self) -> Option<Plan> {
        decided_plan(&Vec::from_iter(self.records())).cloned()
    }

    /// Freezes all stores, and collects inventories that can no longer change.
    pub(crate) async fn freeze(&mut self) -> Result<()> {
        // The random lower half tells concurrent coordinators apart.
        let round = self
            .records()
            .map(|record| record.ballot >> 32)
            .max()
            .unwrap_or(0)
            + 1;
        self.ballot = round << 32 | self.runtime.random() >> 32;
        self.inventories = self.on_all(Step::Freeze, None).await?;
        Ok(())
    }

    /// Decides a plan.
    pub(crate) async fn stage(&self, plan: &Plan) -> Result<()> {
        let plan = Plan {
            ballot: self.ballot,
            ..plan.clone()
        };
        self.on_all(Step::Stage, Some(&plan)).await.map(drop)
    }

    /// Executes the decided plan.
    pub(crate) async fn execute(&self) -> Result<()> {
        self.on_all(Step::Execute, None).await.map(drop)
    }

    /// Thaws every store that can be thawed, whatever `result` is, and tells it where PD is.
    pub(crate) async fn finish<T>(&self, result: Result<T>, pd: &[String]) -> Result<T> {
        if matches!(result, Err(Error::Unconfirmed(..))) {
            // An earlier coordinator may have staged its plan on some stores, which would stay frozen.
            self.stage(&Plan::default()).await?;
            self.execute().await?;
        }
        let thaw = |number| {
            self.call(
                number,
                Step::Thaw,
                RecoverRequest {
                    pd: pd.to_vec(),
                    ..RecoverRequest::default()
                },
            )
        };
        // One failure must not keep the other stores frozen. The earliest error is reported.
        let thawed = join_all((0..self.addresses.len()).map(thaw)).await;
        match thawed.into_iter().fold(result, |result, thawed| {
            result.and_then(|value| thawed.map(|_| value))
        }) {
            Err(Error::Failed(reason)) => Err(Error::Failed(format!(
                "{reason}. Stores may stay frozen until you repeat the command"
            ))),
            result => result,
        }
    }

    async fn on_all(&self, step: Step, plan: Option<&Plan>) -> Result<Vec<Inventory>> {
        let request = RecoverRequest {
            plan: plan.cloned().map(Box::new),
            ..RecoverRequest::default()
        };
        try_join_all(
            (0..self.addresses.len()).map(|number| self.call(number, step, request.clone())),
        )
        .await
    }

    /// Repeats a step until one store has done it.
    async fn call(&self, number: usize, step: Step, request: RecoverRequest) -> Result<Inventory> {
        let address = &self.addresses[number];
        let Inventory {
            cluster_id,
            store_id,
            ..
        } = &self.inventories[number];
        // The ids bind the step to the store that was inspected, in case another one takes its
        // address.
        let request = RecoverRequest {
            cluster_id: *cluster_id,
            store_id: *store_id,
            ballot: self.ballot,
            step: step.into(),
            ..request
        };
        let failed = |reason: &str| Err(Error::Failed(format!("the store at {address}: {reason}")));
        let started = self.runtime.now();
        let mut backoff = Backoff::USUAL;
        loop {
            let response = self
                .runtime
                .store(address, request.clone().into(), STEP_TIMEOUT / 4)
                .await;
            let (reason, limit) = match response
                .map(|response| RecoverResponse::try_from(response).ok())
            {
                Ok(Some(response)) if !response.error.is_empty() => return failed(&response.error),
                Ok(Some(RecoverResponse {
                    inventory: None, ..
                })) if step == Step::Freeze => ("it has not restarted".into(), STEP_TIMEOUT),
                Ok(Some(response)) => return Ok(*response.inventory.unwrap_or_default()),
                Ok(None) | Err(CallError::NotServed(_)) => {
                    return failed("it is not a store, or must be upgraded to this release first");
                }
                Err(CallError::Refused(reason)) => return failed(&reason),
                Err(CallError::NotSent(reason)) if matches!(step, Step::Inspect | Step::Thaw) => {
                    (reason, DOWN_AFTER)
                }
                Err(CallError::NotSent(reason) | CallError::Lost(reason)) => (reason, STEP_TIMEOUT),
            };
            if self.runtime.now().since(started) > limit {
                return failed(&format!(
                    "no response ({reason}). Start it, or name it in --lost-stores if it is gone permanently"
                ));
            }
            self.runtime
                .sleep(backoff.delay(self.runtime.random()))
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(ballot: u64, lost_stores: &[u64]) -> Plan {
        Plan {
            ballot,
            lost_stores: lost_stores.to_vec(),
            ..Plan::default()
        }
    }

    fn staged(plan: &Plan) -> RecoveryRecord {
        RecoveryRecord {
            plan: Some(plan.clone()),
            ..RecoveryRecord::default()
        }
    }

    fn executed(plan: &Plan) -> RecoveryRecord {
        RecoveryRecord {
            executed: plan.ballot,
            ..staged(plan)
        }
    }

    fn thawed(plan: &Plan) -> RecoveryRecord {
        RecoveryRecord {
            plan: None,
            ..executed(plan)
        }
    }

    #[test]
    fn a_plan_is_decided_once_every_store_has_staged_it() {
        let old = plan(1, &[4]);
        let new = plan(2, &[4, 5]);
        assert_eq!(decided_plan(&[&staged(&old), &staged(&new)]), None);
        assert_eq!(decided_plan(&[&staged(&new), &staged(&new)]), Some(&new));
        assert_eq!(decided_plan(&[&thawed(&new), &executed(&new)]), Some(&new));
    }

    #[test]
    fn a_cancelled_plan_is_not_resumed_as_the_recovery() {
        let cancellation = plan(2, &[]);
        let records = [&thawed(&cancellation), &executed(&cancellation)];
        assert_eq!(decided_plan(&records), None);
    }
}
