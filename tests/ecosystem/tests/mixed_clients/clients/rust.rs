//! Drives the upstream Rust client, `tikv-client` 0.4.

use super::{Cancel, Cause, Client, Commit, Failure, Pairs, Result, Target, abandon_after, text};
use crate::mixed_clients::workload::{ClientKind, Locking, Plan, Protocol};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tikv_client::{
    CheckLevel, Config, Error, KvPair, TimestampExt, Transaction, TransactionClient,
    TransactionOptions,
};
use yadkv_test_kit::poll::wait_for;

/// The time for which a store holds one lock request of this client, which has no setting for it.
const STORE_LOCK_WAIT: Duration = Duration::from_secs(1);
/// More keys than any scanned range has.
const SCAN_LIMIT: u32 = 1000;

pub(crate) struct RustClient {
    client: TransactionClient,
    txn: Option<Transaction>,
}

pub(crate) async fn connect_rust(target: &Target) -> TransactionClient {
    // The client gives up at once if PD has no leader, which can happen on a busy machine.
    wait_for("the Rust client connects", async || {
        let config = Config::default().with_default_keyspace();
        let client = TransactionClient::new_with_config(target.endpoints.clone(), config);
        client.await.ok()
    })
    .await
}

/// Says whether the error comes from a store's refusal of a key, as opposed to a failure to get any response.
///
/// The client's own `UndeterminedError` cannot be relied on. Its `Committer` never returns it for the prewrite that decides an
/// async commit or a 1PC, and returns it for the primary's commit only if connecting failed, not if the call did. No server can
/// prevent a lost response, so the test counts every error as undetermined unless this function accepts it.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::ExtractedErrors(errors) | Error::MultipleKeyErrors(errors) => {
            errors.iter().any(is_refusal)
        }
        Error::KeyError(_)
        | Error::ResolveLockError(_)
        | Error::TxnNotFound(_)
        | Error::OnePcFailure => true,
        _ => false,
    }
}

fn is_still_locked(error: &Error) -> bool {
    match error {
        Error::PessimisticLockError { inner, .. } => is_still_locked(inner),
        error => matches!(error, Error::ResolveLockError(_)),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            cause: Cause::Other,
            undetermined: !is_refusal(&error),
            message: format!("{error:?}"),
        }
    }
}

fn pairs(found: impl Iterator<Item = KvPair>) -> Pairs {
    let pair = |KvPair(key, value)| (text(&Vec::from(key)), text(&value));
    found.map(pair).collect()
}

impl RustClient {
    fn txn(&mut self) -> &mut Transaction {
        self.txn.as_mut().unwrap()
    }
}

impl Client for RustClient {
    const KIND: ClientKind = ClientKind::Rust;

    async fn connect(target: &Target) -> Self {
        let client = connect_rust(target).await;
        Self { client, txn: None }
    }

    async fn begin(&mut self, plan: &Plan) -> Result<u64> {
        let options = match plan.locking {
            Locking::Optimistic => TransactionOptions::new_optimistic(),
            // Without lock resolution, the client gives up when the store's wait has ended.
            Locking::Pessimistic if plan.lock_wait < STORE_LOCK_WAIT => {
                TransactionOptions::new_pessimistic().no_resolve_locks()
            }
            Locking::Pessimistic => TransactionOptions::new_pessimistic(),
        };
        let options = match plan.protocol {
            Protocol::TwoPhase => options,
            Protocol::AsyncCommit => options.use_async_commit(),
            Protocol::OnePhase => options.try_one_pc(),
        };
        let options = options.drop_check(CheckLevel::None);
        self.txn = Some(self.client.begin_with_options(options).await?);
        Ok(self.txn().start_timestamp().version())
    }

    async fn get(&mut self, keys: &[String], cancel: Cancel) -> Result<Pairs> {
        let get = async {
            let [key] = keys else {
                return Ok(pairs(self.txn().batch_get(keys.to_vec()).await?));
            };
            let value = self.txn().get(key.clone()).await?;
            Ok(Vec::from_iter(
                value.map(|value| (key.clone(), text(&value))),
            ))
        };
        abandon_after(cancel, Cause::Cancelled, get).await
    }

    async fn scan(&mut self, range: Range<String>, reverse: bool) -> Result<Pairs> {
        Ok(if reverse {
            pairs(self.txn().scan_reverse(range, SCAN_LIMIT).await?)
        } else {
            pairs(self.txn().scan(range, SCAN_LIMIT).await?)
        })
    }

    async fn lock(&mut self, keys: &[String], _: &Plan, cancel: Cancel) -> Result<Pairs> {
        let lock = async {
            match self.txn().batch_get_for_update(keys.to_vec()).await {
                Ok(found) => Ok(pairs(found.into_iter())),
                Err(error) if is_still_locked(&error) => Err(Failure {
                    cause: Cause::LockWaitTimeout,
                    ..error.into()
                }),
                Err(error) => Err(error.into()),
            }
        };
        abandon_after(cancel, Cause::Cancelled, lock).await
    }

    async fn commit(
        &mut self,
        writes: BTreeMap<String, String>,
        plan: &Plan,
        cancel: Cancel,
    ) -> Result<Commit> {
        // The client falls back from 1PC to 2PC without saying so if the keys lie in several regions.
        let is_certain = plan.protocol != Protocol::OnePhase || writes.len() == 1;
        let commit = async {
            for (key, value) in writes {
                let put = self.txn().put(key, value).await;
                put.map_err(|error| Failure {
                    undetermined: false,
                    ..error.into()
                })?;
            }
            Ok(Commit {
                commit_ts: self.txn().commit().await?.unwrap().version(),
                protocol: is_certain.then_some(plan.protocol),
            })
        };
        let result = abandon_after(cancel, Cause::Cancelled, commit).await;
        // This client leaves the rollback of a failed commit to its application.
        if result.as_ref().is_err_and(|failure| !failure.undetermined) {
            self.rollback().await;
        }
        self.txn = None;
        result
    }

    async fn rollback(&mut self) {
        // Other clients resolve the locks that a failed rollback leaves.
        let _ = self.txn.take().unwrap().rollback().await;
    }
}
