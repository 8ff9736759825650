//! Scripted commits that get no response, and calls that reach their deadline behind a lock.

use super::races;
use crate::workload::intercept::StoreCall;
use crate::workload::serializable::make_large;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::{
    CommitOutcome, CommitToken, Error, Transaction, TransactionClient, TransactionError,
    TransactionResult,
};
use yadkv_proto::api::{StoreRequest, StoreResponse};

const TIMEOUT: Duration = Duration::from_secs(4);
const PROTOCOLS: [Protocol; 4] = [
    Protocol::OnePhase,
    Protocol::Blind,
    Protocol::Async,
    Protocol::TwoPhase,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    OnePhase,
    Blind,
    Async,
    TwoPhase,
}

impl Protocol {
    /// Writes `value` to `b`, in a transaction that uses this protocol.
    async fn pay(self, client: &TransactionClient, value: String) -> TransactionResult<()> {
        let transaction = client.begin().await?;
        if self != Self::Blind {
            transaction.get("b").await?;
        }
        transaction.put("b", value.clone())?;
        match self {
            Self::Async => transaction.put("q", value)?,
            Self::TwoPhase => make_large(&transaction, 0)?,
            Self::OnePhase | Self::Blind => {}
        }
        transaction.commit().await.map(drop)
    }

    /// Returns whether a request is the last one that the transaction needs to commit.
    fn is_commit_point(self, request: &StoreRequest) -> bool {
        match request {
            StoreRequest::KvCommit(_) => self == Self::TwoPhase,
            StoreRequest::KvPrewrite(prewrite) if self == Self::Async => {
                prewrite.mutations[0].key.ends_with(b"q")
            }
            StoreRequest::KvPrewrite(_) => self != Self::TwoPhase,
            _ => false,
        }
    }
}

fn broken() -> Result<StoreResponse, CallError> {
    Err(CallError::Lost("the connection broke".into()))
}

/// Commits end as undetermined, with each protocol. With an even seed the last request arrives only after another client
/// has decided the outcome, and otherwise before. The data must agree with the outcome, which must not change.
pub fn undetermined(seed: u64) -> Result<(), String> {
    let arrives_late = seed.is_multiple_of(2);
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        let others = task.intercepted(StoreCall::send).await;
        for protocol in PROTOCOLS {
            others.get("q").await?;
            let delayed: Arc<Mutex<Option<StoreCall>>> = Arc::default();
            let kept = delayed.clone();
            let hook = move |call: StoreCall| {
                let mut kept = kept.lock();
                if kept.is_none() && protocol.is_commit_point(&call.request) {
                    *kept = Some(call.clone());
                }
                let is_cut_off = kept.is_some()
                    && !(protocol == Protocol::Async && is_prewrite_of_primary(&call));
                async move {
                    if is_cut_off {
                        broken()
                    } else {
                        call.send().await
                    }
                }
            };
            // The transaction's locks outlast this timeout.
            let client = task
                .intercepted_with_timeout(hook, Duration::from_secs(1))
                .await;
            client.begin().await?.batch_get(["b", "q"]).await?;
            let value = format!("{protocol:?}");
            let token: CommitToken = match protocol.pay(&client, value.clone()).await {
                Err(TransactionError::Undetermined { token, .. }) => token.to_string().parse()?,
                ended => return Err(format!("{protocol:?} gets {ended:?}").into()),
            };
            let last = delayed.lock().clone().ok_or("no request was delayed")?;
            if !arrives_late {
                last.clone().send().await?;
            }
            let outcome = others.outcome(&token).await?;
            last.send().await?;
            let is_paid = others.get("b").await?.is_some_and(|found| found == value);
            let is_right = match outcome {
                CommitOutcome::Committed(_) => is_paid && !arrives_late,
                CommitOutcome::Aborted => !is_paid && arrives_late,
                CommitOutcome::TooOldToKnow => false,
            };
            let again = others.outcome(&token).await?;
            if !is_right || again != outcome {
                return Err(format!("the outcome of {protocol:?} is {outcome:?} and then {again:?}, but paid is {is_paid}").into());
            }
        }
        Ok(())
    })
}

fn is_prewrite_of_primary(call: &StoreCall) -> bool {
    matches!(&call.request, StoreRequest::KvPrewrite(prewrite) if prewrite.mutations[0].key == prewrite.primary_lock)
}

/// No request that can commit gets a response, but the others do. With an even seed those requests are lost too. The
/// commit must find out its own outcome within its timeout.
pub fn settles_by_itself(seed: u64) -> Result<(), String> {
    let is_executed = !seed.is_multiple_of(2);
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        for protocol in PROTOCOLS {
            let hook = move |call: StoreCall| async move {
                if !protocol.is_commit_point(&call.request) {
                    return call.send().await;
                }
                if is_executed {
                    call.send().await?;
                }
                broken()
            };
            let client = task.intercepted_with_timeout(hook, TIMEOUT).await;
            let value = format!("{protocol:?}");
            let ended = protocol.pay(&client, value.clone()).await;
            let is_paid = client.get("b").await?.is_some_and(|found| found == value);
            match ended {
                Ok(()) if is_executed && is_paid => {}
                Err(TransactionError::Client(Error::Unavailable { .. }))
                    if !is_executed && !is_paid => {}
                ended => {
                    return Err(
                        format!("{protocol:?} gets {ended:?}, and paid is {is_paid}").into(),
                    );
                }
            }
        }
        Ok(())
    })
}

/// `retry` meets four locks, each of which is released shortly before a wait of its own would end. It must give up at its
/// own deadline, and name the lock.
pub fn retry_behind_locks(seed: u64) -> Result<(), String> {
    const KEYS: [&str; 4] = ["a", "b", "p", "q"];
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        let others = task.intercepted(StoreCall::send).await;
        for (turn, key) in (1..).zip(KEYS) {
            let holder = others.begin().await?;
            holder.lock_for_update([key]).await?;
            let release = task.runtime().sleep(turn * TIMEOUT * 3 / 4);
            task.runtime().spawn(Box::pin(async move {
                release.await;
                drop(holder);
            }));
        }
        let client = task
            .intercepted_with_timeout(StoreCall::send, TIMEOUT)
            .await;
        let work = |transaction: Transaction| async move {
            for key in KEYS {
                if seed.is_multiple_of(2) {
                    transaction.get_for_update(key).await?;
                }
                transaction.put(key, "late")?;
            }
            Ok(())
        };
        let began = task.runtime().now();
        let ended = client.retry(work).await;
        let took = task.runtime().now().since(began);
        let text = format!("{ended:?}");
        if took > TIMEOUT + Duration::from_millis(500)
            || !text.contains(r#"holds a lock on key \"b\" (start_ts"#)
        {
            return Err(format!("after {took:?}, the call gets {text}").into());
        }
        Ok(())
    })
}

/// A lock request and a commit wait for a lock until timeouts of many lengths end. Each error must name the lock.
pub fn lock_wait_names_the_holder(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        let holder = task.intercepted(StoreCall::send).await.begin().await?;
        holder.lock_for_update(["b"]).await?;
        let cause = format!(
            r#"lock on key "b" (start_ts {}"#,
            holder.start().await?.version()
        );
        for timeout_ms in (300..4000).step_by(470) {
            let timeout = Duration::from_millis(timeout_ms);
            let client = task
                .intercepted_with_timeout(StoreCall::send, timeout)
                .await;
            let locked = client.begin().await?.lock_for_update(["b"]).await;
            let committed = Protocol::OnePhase.pay(&client, String::new()).await;
            for ended in [locked, committed] {
                if !ended
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(&cause))
                {
                    return Err(
                        format!("with a timeout of {timeout:?}, the call gets {ended:?}").into(),
                    );
                }
            }
        }
        Ok(())
    })
}
