//! Drives our SDK.

use super::{Cancel, Cause, Client, Commit, Failure, Pairs, Result, Target, abandon_after, text};
use crate::mixed_clients::workload::{ClientKind, Plan, Protocol};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use yadkv_client::{Options, ScanOptions, Transaction, TransactionClient, TransactionError};

/// The prefix of keys that only steer the SDK's choice of protocol. It must be a region boundary above all other keys.
pub(crate) const PADDING_PREFIX: &str = "padding/";
/// Two keys of this size exceed the 8 KiB of keys up to which the SDK uses async commit.
const LONG_KEY_BYTES: usize = 4200;

pub(crate) struct SdkClient {
    client: TransactionClient,
    txn: Option<Transaction>,
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        Self {
            cause: Cause::Other,
            undetermined: matches!(error, TransactionError::Undetermined { .. }),
            message: error.to_string(),
        }
    }
}

/// Returns the extra keys that make the SDK, which has no option for it, choose the protocol.
fn padding(protocol: Protocol, start_ts: u64) -> Vec<String> {
    let key = format!("{PADDING_PREFIX}{start_ts}/");
    let long_key = |filler: &str| key.clone() + &filler.repeat(LONG_KEY_BYTES);
    match protocol {
        Protocol::OnePhase => Vec::new(),
        Protocol::AsyncCommit => vec![key],
        Protocol::TwoPhase => vec![long_key("a"), long_key("b")],
    }
}

/// Returns whether a key gets a TTL that outlasts the run, so that the other clients read and resolve such locks too.
fn has_ttl(key: &str) -> bool {
    key.ends_with('0')
}

impl SdkClient {
    fn txn(&self) -> &Transaction {
        self.txn.as_ref().unwrap()
    }
}

impl Client for SdkClient {
    const KIND: ClientKind = ClientKind::Sdk;

    async fn connect(target: &Target) -> Self {
        let client = yadkv_client::Client::connect(target.endpoints.clone(), Options::default());
        let client = client.await.unwrap().transactions();
        Self { client, txn: None }
    }

    async fn begin(&mut self, _: &Plan) -> Result<u64> {
        self.txn = Some(self.client.begin().await?);
        Ok(self.txn().start().await?.version())
    }

    async fn get(&mut self, keys: &[String], cancel: Cancel) -> Result<Pairs> {
        let get = async {
            let values = match keys {
                [key] => vec![self.txn().get(key.clone()).await?],
                _ => self.txn().batch_get(keys.to_vec()).await?,
            };
            let found = keys.iter().zip(values);
            let pairs = found.filter_map(|(key, value)| Some((key.clone(), text(&value?))));
            Ok(pairs.collect())
        };
        abandon_after(cancel, Cause::Cancelled, get).await
    }

    async fn scan(&mut self, range: Range<String>, reverse: bool) -> Result<Pairs> {
        let options = ScanOptions {
            reverse,
            ..ScanOptions::default()
        };
        let found = self.txn().scan(range.start, range.end, options);
        let pairs = found.map_ok(|pair| (text(&pair.key), text(&pair.value)));
        Ok(pairs.try_collect().await?)
    }

    async fn lock(&mut self, keys: &[String], plan: &Plan, cancel: Cancel) -> Result<Pairs> {
        let lock = async {
            let mut pairs = Pairs::new();
            for key in keys {
                let value = self.txn().get_for_update(key.clone()).await?;
                pairs.extend(value.map(|value| (key.clone(), text(&value))));
            }
            Ok(pairs)
        };
        let limited = abandon_after(Some(plan.lock_wait), Cause::LockWaitTimeout, lock);
        abandon_after(cancel, Cause::Cancelled, limited).await
    }

    async fn commit(
        &mut self,
        writes: BTreeMap<String, String>,
        plan: &Plan,
        cancel: Cancel,
    ) -> Result<Commit> {
        // The SDK uses async commit in place of 1PC if the keys lie in several regions.
        let is_certain = plan.protocol != Protocol::OnePhase || writes.len() == 1;
        // It uses 2PC for a key that it has read with an expiry.
        let is_certain = is_certain && !writes.keys().any(|key| has_ttl(key));
        let txn = self.txn.take().unwrap();
        for key in padding(plan.protocol, txn.start().await?.version()) {
            txn.delete(key)?;
        }
        for (key, value) in writes {
            let ttl = Duration::from_secs(if has_ttl(&key) { 3600 } else { 0 });
            txn.put_with_ttl(key, value, ttl)?;
        }
        let commit = async {
            Ok(Commit {
                commit_ts: txn.commit().await?.version(),
                protocol: is_certain.then_some(plan.protocol),
            })
        };
        abandon_after(cancel, Cause::Cancelled, commit).await
    }

    async fn rollback(&mut self) {
        self.txn = None;
    }
}
