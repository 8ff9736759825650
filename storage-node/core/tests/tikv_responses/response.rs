//! Normalizes a response into the form in which TiKV's responses were recorded.

use crate::tikv_responses::symbols::{Symbols, key_symbol, ttl_symbol, value_symbol};
use serde_json::{Value, json};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::*;

/// The timestamp that later steps refer to as this command's result.
pub(crate) fn timestamp(response: &StoreResponse) -> u64 {
    let min_commit_ts = |lock: &LockInfo| lock.min_commit_ts;
    match response {
        StoreResponse::KvPrewrite(done) => done.one_pc_commit_ts.max(done.min_commit_ts),
        StoreResponse::KvCleanup(done) => done.commit_version,
        StoreResponse::KvPessimisticLock(done) => {
            let first = done.results.first();
            first.map_or(0, |result| result.locked_with_conflict_ts)
        }
        StoreResponse::KvCheckTxnStatus(done) => {
            let lock = done.lock_info.as_deref();
            lock.map_or(done.commit_version, min_commit_ts)
        }
        StoreResponse::KvCheckSecondaryLocks(done) => {
            let latest = done.locks.iter().map(min_commit_ts).max();
            latest.unwrap_or(done.commit_ts)
        }
        _ => 0,
    }
}

pub(crate) fn normalize(
    request: &StoreRequest,
    response: &StoreResponse,
    symbols: &Symbols,
) -> Value {
    let normalizer = Normalizer(symbols);
    let mut normal = match (response.region_error(), own_errors(response)) {
        (Some(error), _) => json!({"kind": yadkv_proto::region_error::kind(error)}),
        (None, errors) if errors.is_empty() => normalizer.success(request, response),
        (None, errors) => {
            let errors = sorted(errors.into_iter().map(|error| normalizer.error(error)));
            json!({"kind": errors[0]["error"], "errors": errors})
        }
    };
    if let (StoreRequest::KvPessimisticLock(request), StoreResponse::KvPessimisticLock(done)) =
        (request, response)
        && normal["kind"] == "locked"
    {
        normal["results"] = normalizer.lock_results(request, done);
    }
    omit_defaults(&mut normal);
    normal
}

/// The errors of the response itself, as opposed to those of its pairs.
fn own_errors(response: &StoreResponse) -> Vec<&KeyError> {
    let one = match response {
        StoreResponse::KvPrewrite(done) => return done.errors.iter().collect(),
        StoreResponse::KvPessimisticLock(done) => return done.errors.iter().collect(),
        StoreResponse::KvPessimisticRollback(done) => return done.errors.iter().collect(),
        StoreResponse::KvGet(done) => &done.error,
        StoreResponse::KvBatchGet(done) => &done.error,
        StoreResponse::KvScan(done) => &done.error,
        StoreResponse::KvScanLock(done) => &done.error,
        StoreResponse::KvCommit(done) => &done.error,
        StoreResponse::KvBatchRollback(done) => &done.error,
        StoreResponse::KvCleanup(done) => &done.error,
        StoreResponse::KvCheckTxnStatus(done) => &done.error,
        StoreResponse::KvCheckSecondaryLocks(done) => &done.error,
        StoreResponse::KvResolveLock(done) => &done.error,
        StoreResponse::KvTxnHeartBeat(done) => &done.error,
        other => panic!("unexpected response {other:?}"),
    };
    one.as_deref().into_iter().collect()
}

fn sorted(elements: impl Iterator<Item = Value>) -> Vec<Value> {
    let mut elements: Vec<_> = elements.collect();
    elements.sort_by_key(|element| element["key"].as_str().map(str::to_owned));
    elements
}

fn omit_defaults(value: &mut Value) {
    let defaults = [json!(null), json!(false), json!(""), json!([])];
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(omit_defaults),
        Value::Object(fields) => {
            fields.values_mut().for_each(omit_defaults);
            fields.retain(|_, field| !defaults.contains(field));
        }
        _ => {}
    }
}

struct Normalizer<'a>(&'a Symbols);

impl Normalizer<'_> {
    fn success(&self, request: &StoreRequest, response: &StoreResponse) -> Value {
        use {StoreRequest as In, StoreResponse as Out};
        match (request, response) {
            (_, Out::KvPrewrite(done)) if done.one_pc_commit_ts != 0 => {
                json!({"kind": "one_pc", "commit_ts": self.0.rank(done.one_pc_commit_ts)})
            }
            (_, Out::KvPrewrite(done)) if done.min_commit_ts != 0 => {
                json!({"kind": "async", "min_commit_ts": self.0.rank(done.min_commit_ts)})
            }
            (_, Out::KvCleanup(done)) => self.ended(done.commit_version, ""),
            (In::KvPessimisticLock(request), Out::KvPessimisticLock(done)) => {
                self.granted(request, done)
            }
            (_, Out::KvTxnHeartBeat(done)) => {
                json!({"kind": "ok", "ttl": ttl_symbol(done.lock_ttl)})
            }
            (_, Out::KvCheckTxnStatus(done)) => self.status(done),
            (In::KvCheckSecondaryLocks(request), Out::KvCheckSecondaryLocks(done)) => {
                if done.locks.len() >= request.keys.len() {
                    self.secondary_locks(&done.locks)
                } else {
                    self.ended(done.commit_ts, "")
                }
            }
            (_, Out::KvScanLock(done)) if done.locks.is_empty() => json!({"kind": "empty"}),
            (_, Out::KvScanLock(done)) => {
                let locks: Vec<_> = done.locks.iter().map(|lock| self.lock(lock)).collect();
                json!({"kind": "locks", "locks": locks})
            }
            (In::KvGet(request), Out::KvGet(done)) => json!({
                "kind": if done.not_found { "not_found" } else { "value" },
                "value": value_symbol(&done.value),
                "commit_ts": request.need_commit_ts.then(|| self.0.rank(done.commit_ts)),
            }),
            (In::KvBatchGet(request), Out::KvBatchGet(done)) => {
                let pair = |pair| self.pair(pair, request.need_commit_ts);
                Self::pairs(sorted(done.pairs.iter().map(pair)))
            }
            (_, Out::KvScan(done)) => {
                let pair = |pair| self.pair(pair, false);
                Self::pairs(done.pairs.iter().map(pair).collect())
            }
            _ => json!({"kind": "ok"}),
        }
    }

    fn ended(&self, commit_ts: u64, suffix: &str) -> Value {
        let kind = if commit_ts == 0 { "gone" } else { "committed" };
        json!({"kind": format!("{kind}{suffix}"), "commit_ts": self.0.rank(commit_ts)})
    }

    fn status(&self, done: &CheckTxnStatusResponse) -> Value {
        let action = format!(":{}", done.action().as_str_name());
        if done.lock_ttl == 0 {
            return self.ended(done.commit_version, &action);
        }
        let lock = done.lock_info.as_ref().filter(|lock| lock.use_async_commit);
        let secondaries = lock.iter().flat_map(|lock| &lock.secondaries);
        let mut secondaries: Vec<_> = secondaries.map(|key| key_symbol(key)).collect();
        secondaries.sort();
        json!({
            "kind": format!("alive{action}"),
            "ttl": ttl_symbol(done.lock_ttl),
            "no_lock_info": done.lock_info.is_none(),
            "async": lock.is_some(),
            "min_commit_ts": lock.map(|lock| self.0.rank(lock.min_commit_ts)),
            "secondaries": secondaries,
        })
    }

    fn secondary_locks(&self, locks: &[LockInfo]) -> Value {
        let lock = |lock: &LockInfo| {
            json!({
                "key": key_symbol(&lock.key),
                "start": self.0.rank(lock.lock_version),
                "async": lock.use_async_commit,
                "min_commit_ts": lock.use_async_commit.then(|| self.0.rank(lock.min_commit_ts)),
            })
        };
        json!({"kind": "locks", "locks": sorted(locks.iter().map(lock))})
    }

    fn granted(&self, request: &PessimisticLockRequest, done: &PessimisticLockResponse) -> Value {
        let conflicts = |result: &PessimisticLockKeyResult| result.locked_with_conflict_ts != 0;
        let values: Vec<_> = done.values.iter().map(|one| value_symbol(one)).collect();
        json!({
            "kind": if done.results.iter().any(conflicts) { "locked_with_conflict" } else { "ok" },
            "values": values,
            "not_founds": done.not_founds,
            "results": self.lock_results(request, done),
        })
    }

    fn lock_results(
        &self,
        request: &PessimisticLockRequest,
        done: &PessimisticLockResponse,
    ) -> Value {
        let result = |result: &PessimisticLockKeyResult| {
            let has_value = result.locked_with_conflict_ts != 0 || request.return_values;
            json!({
                "type": result.r#type().as_str_name(),
                "locked_with_conflict_ts": self.0.rank(result.locked_with_conflict_ts),
                "value": has_value.then(|| value_symbol(&result.value)),
                "existence": (has_value || request.check_existence) && result.existence,
            })
        };
        done.results.iter().map(result).collect()
    }

    fn pair(&self, pair: &KvPair, need_commit_ts: bool) -> Value {
        match &pair.error {
            Some(error) => self.error(error),
            None => json!({
                "key": key_symbol(&pair.key),
                "value": value_symbol(&pair.value),
                "commit_ts": need_commit_ts.then(|| self.0.rank(pair.commit_ts)),
            }),
        }
    }

    fn pairs(pairs: Vec<Value>) -> Value {
        let kind = match pairs.iter().find_map(|pair| pair["error"].as_str()) {
            Some(error) => format!("pairs:{error}"),
            None if pairs.is_empty() => "empty".into(),
            None => "pairs".into(),
        };
        json!({"kind": kind, "pairs": pairs})
    }

    fn lock(&self, lock: &LockInfo) -> Value {
        let pessimistic = lock.lock_type() == Op::PessimisticLock;
        json!({
            "key": key_symbol(&lock.key),
            "primary": key_symbol(&lock.primary_lock),
            "start": self.0.rank(lock.lock_version),
            "ttl": ttl_symbol(lock.lock_ttl),
            "async": lock.use_async_commit,
            "pessimistic": pessimistic,
            "for_update_ts": pessimistic.then(|| self.0.rank(lock.lock_for_update_ts)),
        })
    }

    fn error(&self, error: &KeyError) -> Value {
        if let Some(lock) = &error.locked {
            let mut lock = self.lock(lock);
            lock["error"] = "locked".into();
            lock
        } else if let Some(conflict) = &error.conflict {
            json!({
                "error": "conflict",
                "key": key_symbol(&conflict.key),
                "reason": conflict.reason().as_str_name(),
                "conflict_commit_ts": self.0.rank(conflict.conflict_commit_ts),
            })
        } else if let Some(exists) = &error.already_exist {
            json!({"error": "already_exist", "key": key_symbol(&exists.key)})
        } else if let Some(failed) = &error.assertion_failed {
            json!({
                "error": "assertion_failed",
                "key": key_symbol(&failed.key),
                "assertion": failed.assertion().as_str_name(),
                "existing_commit_ts": self.0.rank(failed.existing_commit_ts),
            })
        } else if let Some(expired) = &error.commit_ts_expired {
            json!({
                "error": "commit_ts_expired",
                "key": key_symbol(&expired.key),
                "min_commit_ts": self.0.rank(expired.min_commit_ts),
            })
        } else {
            let others = [
                ("txn_not_found", error.txn_not_found.is_some()),
                ("primary_mismatch", error.primary_mismatch.is_some()),
                ("retryable", !error.retryable.is_empty()),
                ("abort", !error.abort.is_empty()),
            ];
            let first = others.into_iter().find(|(_, is_set)| *is_set);
            json!({"error": first.map_or("unknown", |(name, _)| name)})
        }
    }
}
