//! Pins the JSON of each type. A line of a file in `golden/` has a type's name and its bytes on the wire.
//!
//! `current.txt` has every shape. A type inside a [`Verbatim`] has a line of its own, because its parent's line is
//! passed through.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};
use yadkv_admin_api::operator::{OperatorBody, OperatorStatus};
use yadkv_admin_api::store::StoreState;
use yadkv_admin_api::{
    Verbatim, access, backup, balance, contention, front, gc, keyspace, member, operator, region,
    replica, rule, server, store, watch,
};

const CURRENT: &str = include_str!("golden/current.txt");

/// The JSON that a value has after it was read.
struct Written {
    typed: Value,
    verbatim: Value,
}

macro_rules! types {
    ($($module:ident: $($name:ident)*;)*) => {
        const NAMES: &[&str] = &[$($(stringify!($name),)*)*];

        fn read(name: &str, text: &str) -> serde_json::Result<Written> {
            match name {
                $($(stringify!($name) => {
                    let value: Verbatim<$module::$name> = serde_json::from_str(text)?;
                    Ok(Written { typed: json!(*value), verbatim: json!(value) })
                })*)*
                _ => panic!("there is no type {name}"),
            }
        }
    };
}

types! {
    access: Change ChangeBody Changed Enforcement Explanation Grant Log Policy Refusal Servers;
    backup: BackupStatus;
    balance: Balance DryRun Why;
    contention: Contention;
    front: Fronts;
    gc: Gc;
    keyspace: CreateBody DeletedKeyspace Keyspace Keyspaces Quota QuotaBody Quotas StateBody;
    member: Member Members Replication V1Owner;
    operator: Operator OperatorBody Operators;
    region: Epoch Peer Region Regions;
    replica: Replica SnapshotTransfer;
    rule: Rule RuleBody RuleName Rules;
    server: FilterBody Setting Settings System;
    store: DrainProgress Label Store StoreStatus Stores;
    watch: Watches;
}

fn lines(file: &str) -> impl Iterator<Item = (&str, &str)> {
    file.lines().map(|line| line.split_once(' ').unwrap())
}

#[test]
fn each_type_writes_its_pinned_bytes() {
    for (name, text) in lines(CURRENT) {
        assert_eq!(read(name, text).unwrap().typed.to_string(), text, "{name}");
    }
    for name in NAMES {
        assert!(
            lines(CURRENT).any(|(pinned, _)| pinned == *name),
            "{name} has no line"
        );
    }
}

#[test]
fn an_unknown_field_is_kept_in_a_response_and_refused_in_a_request() {
    for (name, text) in lines(CURRENT) {
        let mut newer: Value = serde_json::from_str(text).unwrap();
        newer["added_later"] = json!([1]);
        let written = read(name, &newer.to_string());
        if name.ends_with("Body") {
            let error = written.err().unwrap().to_string();
            assert!(error.contains("added_later"), "{name}: {error}");
        } else {
            let written = written.unwrap();
            assert_eq!(written.typed.to_string(), text, "{name}");
            assert_eq!(written.verbatim, newer, "{name}");
        }
    }
}

#[test]
fn words_are_pinned_and_unknown_ones_are_kept() {
    use OperatorStatus::{Cancel, Running, Success, Timeout};
    use StoreState::{Disconnected, Down, Draining, Offline, Tombstone, Up};
    let states = [Up, Disconnected, Down, Draining, Offline, Tombstone];
    assert_eq!(
        states.map(|state| state.to_string()),
        [
            "Up",
            "Disconnected",
            "Down",
            "Draining",
            "Offline",
            "Tombstone"
        ]
    );
    assert_eq!(
        json!([Running, Success, Cancel, Timeout]),
        json!(["RUNNING", "SUCCESS", "CANCEL", "TIMEOUT"])
    );
    let state: StoreState = serde_json::from_value(json!("Preparing")).unwrap();
    assert_eq!(state.to_string(), "Preparing");
    let status: OperatorStatus = serde_json::from_value(json!("EXPIRED")).unwrap();
    assert_eq!(json!(status), "EXPIRED");
    let cause: gc::HeldBy = serde_json::from_value(json!({ "watch": 1 })).unwrap();
    assert_eq!(json!(cause), json!({ "watch": 1 }));
}

#[test]
fn an_operator_body_reports_its_name_and_region() {
    for (_, text) in lines(CURRENT).filter(|(name, _)| *name == "OperatorBody") {
        let body: OperatorBody = serde_json::from_str(text).unwrap();
        assert_eq!(json!(body)["name"], body.name());
        assert_eq!(body.region_id(), 4);
    }
}
