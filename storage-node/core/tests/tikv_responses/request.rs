//! Builds the request of a script's step.

use crate::tikv_responses::symbols::{self, Symbols};
use bytes::Bytes;
use serde_json::Value;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use yadkv_proto::kvrpcpb::*;

/// A JSON object whose absent fields have their protobuf defaults.
#[derive(Clone, Copy)]
struct Fields<'a>(&'a Value, &'a Symbols);

impl Fields<'_> {
    fn ts(self, name: &str) -> u64 {
        self.1.timestamp(&self.0[name])
    }

    fn key(self, name: &str) -> Bytes {
        symbols::key(&self.0[name])
    }

    fn flag(self, name: &str) -> bool {
        self.0[name].as_bool().unwrap_or(false)
    }

    fn number<T: TryFrom<i64>>(self, name: &str) -> T {
        let number = self.0[name].as_i64().unwrap_or(0);
        number.try_into().ok().unwrap()
    }

    fn variant<T: Into<i32>>(self, name: &str, parse: fn(&str) -> Option<T>) -> i32 {
        let parse = |name| parse(name).unwrap().into();
        self.0[name].as_str().map_or(0, parse)
    }

    fn list<T>(self, name: &str, element: impl Fn(Self) -> T) -> Vec<T> {
        let elements = self.0[name].as_array().into_iter().flatten();
        elements.map(|one| element(Self(one, self.1))).collect()
    }

    fn keys(self, name: &str) -> Vec<Bytes> {
        self.list(name, |key| symbols::key(key.0))
    }

    fn mutations(self) -> Vec<Mutation> {
        self.list("mutations", |mutation| Mutation {
            expires_ms: 0,
            op: mutation.variant("op", Op::from_str_name),
            key: mutation.key("key"),
            value: symbols::value(&mutation.0["value"]),
            assertion: mutation.variant("assertion", Assertion::from_str_name),
        })
    }
}

/// `route` supplies the region, epoch and peer.
pub(crate) fn build(
    command: &str,
    request: &Value,
    route: &Context,
    symbols: &Symbols,
) -> StoreRequest {
    let given = Fields(&request["context"], symbols);
    let transactions = |name| given.list(name, |ts| symbols.timestamp(ts.0));
    let context = Some(Box::new(Context {
        is_retry_request: given.flag("is_retry_request"),
        isolation_level: given.variant("isolation_level", IsolationLevel::from_str_name),
        resolved_locks: transactions("resolved_locks"),
        committed_locks: transactions("committed_locks"),
        ..route.clone()
    }));
    let fields = Fields(request, symbols);
    match command {
        "Prewrite" => prewrite(fields, context).into(),
        "PessimisticLock" => pessimistic_lock(fields, context).into(),
        "Get" | "BatchGet" | "Scan" | "ScanLock" => read(command, fields, context),
        "Commit" | "BatchRollback" | "PessimisticRollback" | "TxnHeartBeat" => {
            by_owner(command, fields, context)
        }
        _ => by_resolver(command, fields, context),
    }
}

fn prewrite(fields: Fields<'_>, context: Option<Box<Context>>) -> PrewriteRequest {
    let action = |name: Fields<'_>| PessimisticAction::from_str_name(name.0.as_str().unwrap());
    let constraint = |one: Fields<'_>| ForUpdateTsConstraint {
        index: one.number("index"),
        expected_for_update_ts: one.ts("expected_for_update_ts"),
    };
    PrewriteRequest {
        context,
        mutations: fields.mutations(),
        primary_lock: fields.key("primary_lock"),
        start_version: fields.ts("start_version"),
        lock_ttl: fields.number("lock_ttl"),
        pessimistic_actions: fields
            .list("pessimistic_actions", |name| action(name).unwrap().into()),
        txn_size: fields.number("txn_size"),
        for_update_ts: fields.ts("for_update_ts"),
        min_commit_ts: fields.ts("min_commit_ts"),
        use_async_commit: fields.flag("use_async_commit"),
        secondaries: fields.keys("secondaries"),
        try_one_pc: fields.flag("try_one_pc"),
        max_commit_ts: fields.ts("max_commit_ts"),
        assertion_level: fields.variant("assertion_level", AssertionLevel::from_str_name),
        for_update_ts_constraints: fields.list("for_update_ts_constraints", constraint),
        ..Default::default()
    }
}

fn pessimistic_lock(fields: Fields<'_>, context: Option<Box<Context>>) -> PessimisticLockRequest {
    PessimisticLockRequest {
        context,
        mutations: fields.mutations(),
        primary_lock: fields.key("primary_lock"),
        start_version: fields.ts("start_version"),
        lock_ttl: fields.number("lock_ttl"),
        for_update_ts: fields.ts("for_update_ts"),
        is_first_lock: fields.flag("is_first_lock"),
        wait_timeout: fields.number("wait_timeout"),
        return_values: fields.flag("return_values"),
        min_commit_ts: fields.ts("min_commit_ts"),
        check_existence: fields.flag("check_existence"),
        lock_only_if_exists: fields.flag("lock_only_if_exists"),
        wake_up_mode: fields.variant("wake_up_mode", PessimisticLockWakeUpMode::from_str_name),
        ..Default::default()
    }
}

fn read(command: &str, fields: Fields<'_>, context: Option<Box<Context>>) -> StoreRequest {
    match command {
        "Get" => StoreRequest::KvGet(GetRequest {
            context,
            key: fields.key("key"),
            version: fields.ts("version"),
            need_commit_ts: fields.flag("need_commit_ts"),
        }),
        "BatchGet" => StoreRequest::KvBatchGet(BatchGetRequest {
            context,
            keys: fields.keys("keys"),
            version: fields.ts("version"),
            need_commit_ts: fields.flag("need_commit_ts"),
        }),
        "Scan" => StoreRequest::KvScan(ScanRequest {
            estimates_size: false,
            context,
            start_key: fields.key("start_key"),
            end_key: fields.key("end_key"),
            limit: fields.number("limit"),
            version: fields.ts("version"),
            key_only: fields.flag("key_only"),
            reverse: fields.flag("reverse"),
            sample_step: fields.number("sample_step"),
            bytes_limit: 0,
            rows_limit: 0,
        }),
        _ => StoreRequest::KvScanLock(ScanLockRequest {
            context,
            max_version: fields.ts("max_version"),
            start_key: fields.key("start_key"),
            end_key: fields.key("end_key"),
            limit: fields.number("limit"),
        }),
    }
}

/// Commands that a transaction's own client sends.
fn by_owner(command: &str, fields: Fields<'_>, context: Option<Box<Context>>) -> StoreRequest {
    let (start_version, keys) = (fields.ts("start_version"), fields.keys("keys"));
    match command {
        "Commit" => StoreRequest::KvCommit(CommitRequest {
            context,
            start_version,
            keys,
            commit_version: fields.ts("commit_version"),
            ..Default::default()
        }),
        "BatchRollback" => StoreRequest::KvBatchRollback(BatchRollbackRequest {
            context,
            start_version,
            keys,
            ..Default::default()
        }),
        "PessimisticRollback" => StoreRequest::KvPessimisticRollback(PessimisticRollbackRequest {
            context,
            start_version,
            keys,
            for_update_ts: fields.ts("for_update_ts"),
        }),
        _ => StoreRequest::KvTxnHeartBeat(TxnHeartBeatRequest {
            context,
            start_version,
            primary_lock: fields.key("primary_lock"),
            advise_lock_ttl: fields.number("advise_lock_ttl"),
            ..Default::default()
        }),
    }
}

/// Commands that a lock resolver sends.
fn by_resolver(command: &str, fields: Fields<'_>, context: Option<Box<Context>>) -> StoreRequest {
    let (start_version, keys) = (fields.ts("start_version"), fields.keys("keys"));
    let status = |one: Fields<'_>| TxnInfo {
        txn: one.ts("txn"),
        status: one.ts("status"),
        ..Default::default()
    };
    match command {
        "CheckTxnStatus" => StoreRequest::KvCheckTxnStatus(CheckTxnStatusRequest {
            context,
            primary_key: fields.key("primary_key"),
            lock_ts: fields.ts("lock_ts"),
            caller_start_ts: fields.ts("caller_start_ts"),
            current_ts: fields.ts("current_ts"),
            rollback_if_not_exist: fields.flag("rollback_if_not_exist"),
            force_sync_commit: fields.flag("force_sync_commit"),
            resolving_pessimistic_lock: fields.flag("resolving_pessimistic_lock"),
            verify_is_primary: fields.flag("verify_is_primary"),
            ..Default::default()
        }),
        "CheckSecondaryLocks" => StoreRequest::KvCheckSecondaryLocks(CheckSecondaryLocksRequest {
            context,
            start_version,
            keys,
        }),
        "Cleanup" => StoreRequest::KvCleanup(CleanupRequest {
            context,
            start_version,
            key: fields.key("key"),
            current_ts: fields.ts("current_ts"),
        }),
        "ResolveLock" => StoreRequest::KvResolveLock(ResolveLockRequest {
            context,
            start_version,
            keys,
            commit_version: fields.ts("commit_version"),
            txn_infos: fields.list("txn_infos", status),
            ..Default::default()
        }),
        other => panic!("unknown command {other}"),
    }
}
