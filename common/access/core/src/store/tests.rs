//! Compares the checks of keys and ranges with a model that asks about each key.
#![allow(clippy::unwrap_used)]

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use yadkv_proto::accesspb::Grant;
use yadkv_proto::feedpb::{SessionOptions, Subscription};
use yadkv_proto::kvrpcpb::{self as kv, ApiVersion};

const BYTES: [u8; 3] = [0, b'a', 0xFF];
/// The id after 255 has a carry.
const KEYSPACES: [u32; 4] = [0, 1, 255, 256];

fn prefixed(txn: bool, keyspace: Option<u32>, key: &[u8]) -> Bytes {
    let prefix =
        keyspace.map(|id| (u32::from(if txn { b'x' } else { b'r' }) << 24 | id).to_be_bytes());
    prefix.iter().flatten().chain(key).copied().collect()
}

/// Returns all user keys of up to three bytes. Bounds and prefixes have two, so a key lies between any of them.
fn user_keys() -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    for number in 0.. {
        if keys[number].len() == 3 {
            break;
        }
        keys.extend([0, 1, b'a', b'b', 0xFF].map(|byte| [&keys[number][..], &[byte]].concat()));
    }
    keys
}

fn short() -> impl Strategy<Value = Vec<u8>> {
    vec(select(&BYTES[..]), 0..3)
}

fn space() -> impl Strategy<Value = Option<u32>> {
    proptest::option::weighted(0.7, select(&KEYSPACES[..]))
}

fn grants() -> impl Strategy<Value = Vec<Grant>> {
    let grant = (select(&[Role::Read, Role::Write][..]), space(), short());
    let grant = grant.prop_map(|(role, keyspace, prefix)| Grant {
        role: role.into(),
        keyspace,
        prefix: prefix.into(),
        ..Grant::default()
    });
    vec(grant, 0..8)
}

fn allows(grants: &[Grant], role: Role, keyspace: Option<u32>, key: &[u8]) -> bool {
    let mut own = grants
        .iter()
        .filter(|grant| grant.keyspace == keyspace && key.starts_with(&grant.prefix));
    own.any(|grant| grant.role() == Role::Write || role == Role::Read)
}

fn context(is_v2: bool) -> Option<Box<kv::Context>> {
    let api_version = if is_v2 {
        ApiVersion::V2
    } else {
        ApiVersion::V1
    }
    .into();
    Some(Box::new(kv::Context {
        api_version,
        ..Default::default()
    }))
}

fn scan(txn: bool, is_v2: bool, reverse: bool, KeyRange { start, end }: KeyRange) -> StoreRequest {
    let (context, (start_key, end_key)) = (
        context(is_v2),
        if reverse { (end, start) } else { (start, end) },
    );
    if txn {
        kv::ScanRequest {
            context,
            start_key,
            end_key,
            reverse,
            ..Default::default()
        }
        .into()
    } else {
        kv::RawScanRequest {
            context,
            start_key,
            end_key,
            reverse,
            ..Default::default()
        }
        .into()
    }
}

/// Returns the range that the store would scan.
fn scanned(request: StoreRequest) -> KeyRange {
    let (reverse, start, end) = match request {
        StoreRequest::KvScan(scan) => (scan.reverse, scan.start_key, scan.end_key),
        StoreRequest::RawScan(scan) => (scan.reverse, scan.start_key, scan.end_key),
        _ => unreachable!("only scans are built"),
    };
    if reverse {
        KeyRange::new(end, start)
    } else {
        KeyRange::new(start, end)
    }
}

proptest! {
    #[test]
    fn a_key_is_allowed_exactly_if_a_grant_has_it(grants in grants(), keyspace in space(), key in short(), as_v1: bool) {
        let rights = Rights::of(&Vec::from_iter(&grants));
        // A V1 request can name the transactional key of a keyspace.
        let get = kv::GetRequest { context: context(keyspace.is_some() && !as_v1), key: prefixed(true, keyspace, &key), ..Default::default() };
        prop_assert_eq!(authorize(&rights, &mut get.into()).is_ok(), allows(&grants, Role::Read, keyspace, &key));
        let put = kv::RawPutRequest { context: context(keyspace.is_some()), key: prefixed(false, keyspace, &key), ..Default::default() };
        prop_assert_eq!(authorize(&rights, &mut put.into()).is_ok(), allows(&grants, Role::Write, keyspace, &key));
    }

    #[test]
    fn a_scan_within_a_space_is_allowed_exactly_if_all_its_keys_are(
        grants in grants(), keyspace in space(), (start, end) in (short(), short()), txn: bool, reverse: bool, omits_start: bool,
    ) {
        let bound = |key: &[u8], may_omit| if key.is_empty() && may_omit { Bytes::new() } else { prefixed(txn, keyspace, key) };
        let range = KeyRange::new(bound(&start, omits_start && !end.is_empty()), bound(&end, true));
        let wanted = KeyRange::new(start, end);
        let expected = user_keys().iter().all(|key| !wanted.contains(key) || allows(&grants, Role::Read, keyspace, key));
        let rights = Rights::of(&Vec::from_iter(&grants));
        // Even an empty range needs a grant on some keys.
        let is_allowed = expected && !grants.is_empty();
        prop_assert_eq!(authorize(&rights, &mut scan(txn, keyspace.is_some(), reverse, range)).is_ok(), is_allowed);
        let space = yadkv_proto::space::Space { keyspace, txn };
        prop_assert_eq!(rights.check_user_range(Role::Read, space, &wanted).is_ok(), expected);
    }

    #[test]
    fn no_allowed_scan_reaches_another_keyspace(
        grants in grants(), bounds in [(space(), short()), (space(), short())], txn: bool, reverse: bool,
    ) {
        let [start, end] = bounds.map(|(keyspace, key)| prefixed(txn, keyspace, &key));
        let mut request = scan(txn, true, reverse, KeyRange::new(start, end));
        if authorize(&Rights::of(&Vec::from_iter(&grants)), &mut request).is_ok() {
            let (touched, range) = (keyspaces(&mut request), scanned(request));
            for (id, key) in [0, 1, 2, 255, 256, 257].into_iter().flat_map(|id| user_keys().into_iter().map(move |key| (id, key))) {
                if range.contains(&prefixed(txn, Some(id), &key)) {
                    prop_assert!(allows(&grants, Role::Read, Some(id), &key), "{id} {key:?}");
                    prop_assert!(touched.as_ref().is_some_and(|touched| touched.contains(&id)));
                }
            }
        }
    }
}

fn writer_of(prefix: &'static str) -> Rights {
    Rights::of(&[&Grant {
        role: Role::Write.into(),
        prefix: prefix.into(),
        ..Grant::default()
    }])
}

#[test]
fn a_prewrite_needs_its_primary_and_its_secondaries() {
    let prewrite = |primary: &'static str, secondary: &'static str| {
        let mut request = StoreRequest::from(kv::PrewriteRequest {
            mutations: vec![kv::Mutation {
                key: "a1".into(),
                ..Default::default()
            }],
            primary_lock: primary.into(),
            secondaries: vec![secondary.into()],
            ..Default::default()
        });
        authorize(&writer_of("a"), &mut request).is_ok()
    };
    assert_eq!(
        [
            prewrite("a1", "a2"),
            prewrite("b", "a2"),
            prewrite("a1", "b")
        ],
        [true, false, false]
    );
}

#[test]
fn a_lock_is_visible_only_to_a_caller_that_could_resolve_it() {
    let (narrow, whole) = (writer_of("a"), writer_of(""));
    assert!(narrow.may_resolve(b"a1", b"a2", false) && whole.may_resolve(b"a1", b"b", true));
    assert!(!narrow.may_resolve(b"a1", b"b", false) && !narrow.may_resolve(b"a1", b"a2", true));
    assert!(!whole.may_resolve(b"x\0\0\0key", b"x\0\0\0key", false));
}

#[test]
fn an_open_range_of_a_batch_scan_ends_at_the_next_one() {
    let batch = |last_end: &'static str| {
        let range = |start: &'static str, end: &'static str| kv::KeyRange {
            start_key: start.into(),
            end_key: end.into(),
        };
        let ranges = vec![range("a1", ""), range("a2", last_end)];
        authorize(
            &writer_of("a"),
            &mut kv::RawBatchScanRequest {
                ranges,
                ..Default::default()
            }
            .into(),
        )
        .is_ok()
    };
    assert_eq!([batch("b"), batch("")], [true, false]);
}

#[test]
fn a_watch_cannot_subscribe_outside_the_range_that_it_names() {
    let poll = |end: &'static str, subscribed_end: &'static str| {
        let request = PollRequest {
            options: Some(SessionOptions {
                kind: DataKind::RawV1Data.into(),
                ..Default::default()
            }),
            start: "a".into(),
            end: end.into(),
            subscribe: vec![Subscription {
                start: "a".into(),
                end: subscribed_end.into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        authorize(&writer_of("a"), &mut request.into()).is_ok()
    };
    assert_eq!(
        [
            poll("b", "b"),
            poll("b", "c"),
            poll("b", ""),
            poll("c", "b")
        ],
        [true, false, false, false]
    );
}
