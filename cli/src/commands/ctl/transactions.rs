//! `yadkv ctl locks` and `yadkv ctl mvcc`: show transaction locks and a key's MVCC history.
//!
//! Both commands are read-only and resolve no locks. They print keys in the form that `yadkv txn`
//! accepts.

use super::key_encoding::{SpaceArgs, keyspace_names};
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::output::notice;
use crate::table::{Output, columns, date_time, duration, text, truncated};
use crate::text::{escape, show};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_client::{AdminClient, Api};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{LockInfo, MvccInfo, MvccLock, MvccWrite, Op};
use yadkv_proto::ts::Ts;

fn seconds(ts: u64) -> u64 {
    Ts(ts).physical_ms() / 1000
}

fn kind(op: i32) -> &'static str {
    match Op::try_from(op) {
        Ok(Op::Put | Op::Insert) => "put",
        Ok(Op::Del) => "delete",
        Ok(Op::Lock) => "lock",
        Ok(Op::Rollback) => "rollback",
        _ => "pessimistic",
    }
}

/// Lists up to `limit` locks of one keyspace, or of the whole cluster.
pub(super) async fn locks(
    pd: &Endpoints,
    keyspace: Option<String>,
    limit: usize,
) -> CliResult<Output> {
    let space = SpaceArgs {
        keyspace,
        ..SpaceArgs::default()
    };
    let range = if space.is_given() {
        space.resolve_txn(pd).await?.all()
    } else {
        KeyRange::default()
    };
    let client = pd.connect(Api::V1).await?;
    let now = client.timestamp().await.context("timestamp")?.version();
    let mut found = client
        .admin()
        .list_locks(range, limit)
        .await
        .context("locks")?;
    extend_to_primaries(&client.admin(), &mut found.locks, now).await;
    let keyspaces = keyspace_names(pd).await;
    if found.is_incomplete {
        notice!(
            "yadkv: only an admin sees all locks; this principal sees those that its write grants let it resolve"
        );
    }
    let rows: Vec<Value> = found
        .locks
        .iter()
        .map(|lock| lock_row(lock, now, &keyspaces))
        .collect();
    let cells: Vec<_> = rows.iter().map(lock_cells).collect();
    let mut human_lines = if !rows.is_empty() {
        let header = [
            "KEY", "KEYSPACE", "TYPE", "START_TS", "STARTED", "TTL LEFT", "PRIMARY",
        ];
        columns(&header, &cells)
    } else if found.is_incomplete {
        vec!["no locks that this principal may see".to_owned()]
    } else {
        vec!["no locks".to_owned()]
    };
    if rows.len() >= limit {
        human_lines.push(format!("showing the first {limit}: raise --limit for more"));
    }
    Ok(Output::both(rows, human_lines))
}

/// Gives the locks whose own TTL is over that of their primary lock, which is the only one that heartbeats extend.
async fn extend_to_primaries(admin: &AdminClient, locks: &mut [LockInfo], now: u64) {
    let mut primary_ttls = BTreeMap::new();
    for lock in locks {
        if lock.key == lock.primary_lock || ends_ms(lock) > Ts(now).physical_ms() {
            continue;
        }
        let transaction = (lock.lock_version, lock.primary_lock.clone());
        if !primary_ttls.contains_key(&transaction) {
            let primary = match admin.versions(lock.primary_lock.clone()).await {
                Ok(versions) => versions.lock,
                Err(error) => {
                    notice!(
                        "yadkv: transaction {} may be alive although its locks show as expired: {error}",
                        lock.lock_version
                    );
                    None
                }
            };
            let own = primary.filter(|primary| primary.start_ts == lock.lock_version);
            primary_ttls.insert(transaction.clone(), own.map_or(0, |primary| primary.ttl));
        }
        lock.lock_ttl = lock.lock_ttl.max(primary_ttls[&transaction]);
    }
}

fn ends_ms(lock: &LockInfo) -> u64 {
    Ts(lock.lock_version)
        .physical_ms()
        .saturating_add(lock.lock_ttl)
}

fn lock_row(lock: &LockInfo, now: u64, keyspaces: &KeyspaceNames) -> Value {
    let ((keyspace, key), (_, primary)) = (
        keyspaces.split(&lock.key),
        keyspaces.split(&lock.primary_lock),
    );
    json!({
        "key": show(key),
        "api": if keyspace.is_some() { "v2" } else { "v1" },
        "keyspace": keyspace,
        "kind": kind(lock.lock_type),
        "start_ts": lock.lock_version,
        "began": seconds(lock.lock_version),
        "ttl_ms": lock.lock_ttl,
        "seconds_left": ends_ms(lock).saturating_sub(Ts(now).physical_ms()) as f64 / 1000.0,
        "primary": show(primary),
        "keys": lock.txn_size,
    })
}

fn lock_cells(row: &Value) -> Vec<String> {
    let left = match row["seconds_left"].as_f64() {
        Some(left) if left > 0.0 => duration(left),
        _ => "expired".into(),
    };
    vec![
        truncated(&text(&row["key"])),
        row["keyspace"].as_str().unwrap_or("API V1").to_owned(),
        truncated(&text(&row["kind"])),
        truncated(&text(&row["start_ts"])),
        date_time(row["began"].as_u64()),
        left,
        truncated(&text(&row["primary"])),
    ]
}

/// Shows the lock and the write records of a key.
pub(super) async fn mvcc(pd: &Endpoints, space: &SpaceArgs, typed: &str) -> CliResult<Output> {
    let key = space.resolve_txn(pd).await?.wire_key(typed)?;
    let admin = pd.connect(Api::V1).await?.admin();
    let info = admin.versions(key).await.context(typed)?;
    let keyspaces = keyspace_names(pd).await;
    let locked = info
        .lock
        .iter()
        .map(|lock| locked_row(lock, &info, &keyspaces));
    let ended = info.writes.iter().map(|write| version_row(write, &info));
    let rows: Vec<Value> = locked.chain(ended).collect();
    let human_lines = if rows.is_empty() {
        vec![format!(
            "{typed}: no transaction has written it; raw keys have no MVCC versions"
        )]
    } else {
        columns(
            &["COMMITTED", "COMMIT_TS", "START_TS", "TYPE", "VALUE"],
            &rows.iter().map(version_cells).collect::<Vec<_>>(),
        )
    };
    Ok(Output::both(rows, human_lines))
}

/// Returns the value of a put, or `None` for any other kind of record.
fn value(op: i32, start_ts: u64, short: &Bytes, info: &MvccInfo) -> Option<String> {
    if kind(op) != "put" {
        return None;
    }
    let mut long = info.values.iter();
    let long = long.find(|value| value.start_ts == start_ts);
    Some(escape(long.map_or(short, |long| &long.value)))
}

fn locked_row(lock: &MvccLock, info: &MvccInfo, keyspaces: &KeyspaceNames) -> Value {
    json!({
        "kind": kind(lock.r#type),
        "start_ts": lock.start_ts,
        "commit_ts": null,
        "committed": null,
        "value": value(lock.r#type, lock.start_ts, &lock.short_value, info),
        "ttl_ms": lock.ttl,
        "primary": show(keyspaces.split(&lock.primary).1),
    })
}

fn version_row(write: &MvccWrite, info: &MvccInfo) -> Value {
    let is_committed = kind(write.r#type) != "rollback";
    json!({
        "kind": kind(write.r#type),
        "start_ts": write.start_ts,
        "commit_ts": is_committed.then_some(write.commit_ts),
        "committed": is_committed.then_some(seconds(write.commit_ts)),
        "value": value(write.r#type, write.start_ts, &write.short_value, info),
    })
}

fn version_cells(row: &Value) -> Vec<String> {
    let committed = match (&row["committed"], row["ttl_ms"].is_null()) {
        (Value::Null, true) => "never".into(),
        (Value::Null, false) => "not yet".into(),
        (at, _) => date_time(at.as_u64()),
    };
    vec![
        committed,
        truncated(&text(&row["commit_ts"])),
        truncated(&text(&row["start_ts"])),
        truncated(&text(&row["kind"])),
        truncated(&text(&row["value"])),
    ]
}
