//! Scripted races of skipped rollbacks, blind writes and escalation.

use super::races;
use crate::workload::ClientTask;
use crate::workload::intercept::StoreCall;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_client::{
    Isolation, Transaction, TransactionClient, TransactionError, TransactionResult,
};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::Op;
use yadkv_proto::ts::Ts;

/// The time for a client's background tasks.
const WAIT: Duration = Duration::from_secs(10);

/// A request that its client has given up on, and that the script delivers later.
#[derive(Clone, Default)]
struct Delayed(Arc<Mutex<Option<StoreCall>>>);

impl Delayed {
    /// Keeps the call if it is the first prewrite of `key`, and returns whether it was.
    fn keeps(&self, call: &StoreCall, key: &str) -> bool {
        let StoreRequest::KvPrewrite(prewrite) = &call.request else {
            return false;
        };
        let mut kept = self.0.lock();
        let is_first = kept.is_none() && prewrite.mutations[0].key.ends_with(key.as_bytes());
        if is_first {
            *kept = Some(call.clone());
        }
        is_first
    }

    /// Sends the request to the leader, and returns whether the store has accepted it.
    async fn deliver(
        &self,
        task: &ClientTask,
    ) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
        let mut call = self.0.lock().clone().ok_or("no prewrite was delayed")?;
        let mut response = call.clone().send().await?;
        // PD may have moved the leader meanwhile, and a follower's refusal would prove nothing.
        let moved = response
            .region_error()
            .and_then(|error| error.not_leader.as_ref()?.leader);
        if let Some(leader) = moved {
            call.redirect(task, leader);
            response = call.send().await?;
        }
        match response {
            StoreResponse::KvPrewrite(response) if response.region_error.is_none() => {
                Ok(response.errors.is_empty())
            }
            other => Err(format!("the delayed prewrite gets {other:?}").into()),
        }
    }
}

fn broken() -> CallError {
    CallError::Lost("the connection broke".into())
}

async fn put(
    client: &TransactionClient,
    key: &'static str,
    value: &'static str,
) -> TransactionResult<()> {
    let transaction = client.begin().await?;
    transaction.put(key, value)?;
    transaction.commit().await?;
    Ok(())
}

/// Connects a client that has written both regions, so that its next requests go to their leaders.
async fn warm(client: TransactionClient) -> TransactionResult<TransactionClient> {
    put(&client, "a", "route").await?;
    put(&client, "p", "route").await?;
    Ok(client)
}

/// Connects a client that records the names of its requests.
async fn recorded(task: &ClientTask) -> (TransactionClient, Arc<Mutex<Vec<&'static str>>>) {
    let names = Arc::<Mutex<Vec<_>>>::default();
    let record = names.clone();
    let hook = move |call: StoreCall| {
        record.lock().push(call.request.name());
        call.send()
    };
    (task.intercepted(hook).await, names)
}

/// A key's first prewrite is delayed, and its second is refused. After a conflict on another key, the first must find a
/// rollback record.
pub fn lost_prewrite(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let delayed = Delayed::default();
        let kept = delayed.clone();
        let hook = move |call: StoreCall| {
            let is_kept = kept.keeps(&call, "b");
            async move {
                if is_kept {
                    Err(broken())
                } else {
                    call.send().await
                }
            }
        };
        let client = warm(task.intercepted(hook).await).await?;
        let others = task.intercepted(StoreCall::send).await;
        let holder = others.begin().await?;
        holder.lock_for_update(["b"]).await?;

        let loser = client.begin().await?;
        loser.start().await?;
        put(&others, "q", "winner").await?;
        loser.put("b", "loser")?;
        loser.put("q", "loser")?;
        let ended = loser.commit().await;
        if !matches!(ended, Err(TransactionError::Conflict { .. })) {
            return Err(format!("the loser gets {ended:?}").into());
        }
        drop(holder);
        client.wait_for_background(WAIT).await?;
        others.wait_for_background(WAIT).await?;
        if delayed.deliver(&task).await? {
            return Err("a delayed prewrite locks a key of a transaction that has failed".into());
        }
        Ok(())
    })
}

/// A 1PC that a store has refused must send no rollback.
pub fn refused_prewrite(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let (client, names) = recorded(&task).await;
        let loser = client.begin().await?;
        loser.start().await?;
        put(&client, "b", "winner").await?;
        loser.put("b", "loser")?;
        let ended = loser.commit().await;
        client.wait_for_background(WAIT).await?;
        if !matches!(ended, Err(TransactionError::Conflict { .. }))
            || names.lock().contains(&"KvBatchRollback")
        {
            return Err(format!("the loser gets {ended:?} after {:?}", names.lock()).into());
        }
        Ok(())
    })
}

/// A key's last commit lies slightly in PD's future, which a store tolerates. A blind write must not be acknowledged
/// above it, because its client's next snapshot would miss it.
pub fn blind_write_above_pd(seed: u64) -> Result<(), String> {
    const AHEAD: Duration = Duration::from_millis(45);
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        let client = warm(task.intercepted(StoreCall::send).await).await?;
        let hook = |mut call: StoreCall| {
            if let StoreRequest::KvPrewrite(prewrite) = &mut call.request
                && prewrite.primary_lock.ends_with(b"b")
            {
                prewrite.min_commit_ts = Ts(prewrite.start_version).after(AHEAD).0;
            }
            call.send()
        };
        // The script's own client never sends a `min_commit_ts`.
        let early = ClientTask {
            client: 1,
            ..task.clone()
        };
        let early = warm(early.intercepted(hook).await).await?;
        put(&early, "b", "ahead").await?;

        let transaction = client.begin().await?;
        transaction.put("b", "blind")?;
        match transaction.commit().await {
            Err(TransactionError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(commit) if client.begin().await?.start().await? >= commit => Ok(()),
            Ok(commit) => Err(format!(
                "the next snapshot is below the acknowledged commit at {commit:?}"
            )
            .into()),
        }
    })
}

/// A blind write's first request is delayed, and its second reaches a store that does not know blind writes. Once the
/// conflict is reported, the first must not commit.
pub fn blind_write_conflicts(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let others = warm(task.intercepted(StoreCall::send).await).await?;
        let delayed = Delayed::default();
        let kept = delayed.clone();
        let hooked = task.clone();
        let hook = move |mut call: StoreCall| {
            let is_kept = kept.keeps(&call, "b");
            let others = others.clone();
            let task = hooked.clone();
            async move {
                match &mut call.request {
                    _ if is_kept => {
                        // A failure shows as a missing conflict.
                        let _ = put(&others, "b", "winner").await;
                        return Err(broken());
                    }
                    StoreRequest::KvPrewrite(prewrite) => prewrite.overwrites_until = 0,
                    StoreRequest::KvBatchRollback(_) => task.sleep(200).await,
                    _ => {}
                }
                call.send().await
            }
        };
        let client = warm(task.intercepted(hook).await).await?;
        let ended = put(&client, "b", "loser").await;
        if !matches!(ended, Err(TransactionError::Conflict { .. })) {
            return Err(format!("the loser gets {ended:?}").into());
        }
        if delayed.deliver(&task).await? {
            return Err("a blind write commits after it has reported a conflict".into());
        }
        Ok(())
    })
}

/// A blind write of an impatient client ends as undetermined. Its request must not overwrite what is written next.
pub fn blind_write_is_undetermined(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let others = warm(task.intercepted(StoreCall::send).await).await?;
        let delayed = Delayed::default();
        let kept = delayed.clone();
        let hook = move |call: StoreCall| {
            let is_lost = kept.keeps(&call, "b") || kept.0.lock().is_some();
            async move {
                if is_lost {
                    Err(broken())
                } else {
                    call.send().await
                }
            }
        };
        let impatient = task
            .intercepted_with_timeout(hook, Duration::from_millis(400))
            .await;
        while put(&impatient, "a", "route").await.is_err() {}
        let ended = put(&impatient, "b", "earlier").await;
        if !matches!(ended, Err(TransactionError::Undetermined { .. })) {
            return Err(format!("the lost write gets {ended:?}").into());
        }
        put(&others, "b", "later").await?;
        if delayed.deliver(&task).await? {
            return Err(
                "an undetermined write overwrites one that began after it had returned".into(),
            );
        }
        Ok(())
    })
}

/// The first attempt writes `b` and `q` and loses, and the second writes only `b`. With an even seed it escalates, and
/// must release `q` without a commit there. Otherwise the client has opted out, and must lock nothing.
pub fn second_attempt(seed: u64) -> Result<(), String> {
    let escalates = seed.is_multiple_of(2);
    races::run(seed, |task| async move {
        let others = &task.intercepted(StoreCall::send).await;
        let bystander = others.begin().await?;
        bystander.start().await?;
        let (mut client, names) = recorded(&task).await;
        if !escalates {
            client = client.without_escalation();
        }
        let mut attempts = 0;
        let work = |transaction: Transaction| {
            attempts += 1;
            let is_first = attempts == 1;
            async move {
                let found = transaction.get("b").await?;
                transaction.put("b", "loser")?;
                if is_first {
                    transaction.put("q", "loser")?;
                    put(others, "b", "winner").await?;
                }
                Ok(found)
            }
        };
        let found = client.retry(work).await?;
        client.wait_for_background(WAIT).await?;
        let has_locked = names.lock().contains(&"KvPessimisticLock");
        if found.as_deref() != Some(b"winner") || attempts != 2 || has_locked != escalates {
            return Err(format!(
                "attempt {attempts} reads {found:?} after {:?}",
                names.lock()
            )
            .into());
        }
        // This transaction is older than both attempts, so any commit on `q` would fail it.
        bystander.put("q", "bystander")?;
        bystander.commit().await?;
        Ok(())
    })
}

/// A transaction uses many keys, and in each attempt another one changes unless it is locked. With an even seed it
/// writes them, and otherwise it is serializable and only reads them. Its third attempt must lock them all.
pub fn many_contended_keys(seed: u64) -> Result<(), String> {
    const KEYS: usize = 40;
    let writes_all = seed.is_multiple_of(2);
    races::run(seed, |task| async move {
        task.scheduler.lock().steady = true;
        let others = &task
            .intercepted_with_timeout(StoreCall::send, Duration::from_secs(1))
            .await;
        let client = task.intercepted(StoreCall::send).await;
        let mut attempts = 0;
        let work = |transaction: Transaction| {
            attempts += 1;
            let changed = format!("k{attempts}");
            async move {
                let keys = (0..KEYS).map(|number| format!("k{number}"));
                transaction.batch_get(keys.clone()).await?;
                for key in keys.take(if writes_all { KEYS } else { 1 }) {
                    transaction.put(key, "large")?;
                }
                let other = others.begin().await?;
                other.put(changed, "small")?;
                // The write times out if the key is locked.
                let _ = other.commit().await;
                Ok(())
            }
        };
        client
            .with_isolation(Isolation::Serializable)
            .retry(work)
            .await?;
        if attempts != 3 {
            return Err(format!("the transaction needs {attempts} attempts").into());
        }
        Ok(())
    })
}

/// Work that commits by itself has succeeded, and `retry` must say so.
pub fn work_commits(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let client = task.intercepted(StoreCall::send).await;
        let work = |transaction: Transaction| async move {
            transaction.put("b", "once")?;
            transaction.commit().await
        };
        client.retry(work).await?;
        Ok(())
    })
}

/// Two transactions insert one key. The loser escalates, and must learn that the key exists even from a store that, like
/// TiKV, does not check the inserts of locked keys.
pub fn escalated_insert(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let others = &task.intercepted(StoreCall::send).await;
        let hook = |mut call: StoreCall| {
            if let StoreRequest::KvPrewrite(prewrite) = &mut call.request
                && prewrite.for_update_ts != 0
            {
                prewrite.mutations[0].set_op(Op::Put);
            }
            call.send()
        };
        let client = task.intercepted(hook).await;
        let mut attempts = 0;
        let work = |transaction: Transaction| {
            attempts += 1;
            let is_first = attempts == 1;
            async move {
                transaction.start().await?;
                if is_first {
                    put(others, "b", "winner").await?;
                }
                transaction.insert("b", "loser")
            }
        };
        match client.retry(work).await {
            Err(TransactionError::AlreadyExists { .. }) => Ok(()),
            ended => Err(format!("the second insert gets {ended:?}").into()),
        }
    })
}

/// A client whose attempts are shorter than a store's longest lock wait must still resolve a dead client's lock.
pub fn dead_lock_holder(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let hook = |call: StoreCall| async move {
            match call.request {
                StoreRequest::KvTxnHeartBeat(_) => call.lose().await,
                _ => call.send().await,
            }
        };
        let dead = task.intercepted(hook).await.begin().await?;
        dead.lock_for_update(["b"]).await?;
        // The attempts of this client last 500 ms.
        let hasty = ClientTask {
            client: 1,
            ..task.clone()
        };
        let waiter = hasty.intercepted(StoreCall::send).await.begin().await?;
        waiter.get_for_update("b").await?;
        drop(dead);
        Ok(())
    })
}
