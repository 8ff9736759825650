//! Pins the stored format, and checks its decoders and the assembly of batches.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::error::Fatal;
use crate::ids::{LeaseId, Position, Revision, Term};
use crate::proto::frontpb::TokenUses;
use crate::proto::frontpb::{AuthRecord, User, auth_record};
use proptest::collection::vec;
use proptest::prelude::*;
use yadkv_client::Timestamp;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn put(position: u64) -> Written {
    let put = Put {
        revision: Revision(5),
        create_revision: Revision(3),
        version: 2,
        lease: LeaseId(-1),
        size: 1,
    };
    let key = "k".into();
    Written {
        row: row(position, Record::Put { key, put }),
        value: "v".into(),
    }
}

fn row(position: u64, record: Record) -> Row {
    let position = Position(position);
    Row { position, record }
}

fn head_key(position: u64, term: u64) -> HeadKey {
    HeadKey {
        position: Position(position),
        term: Term(term),
    }
}

fn head(position: u64) -> Head {
    Head {
        key: head_key(position, 9),
        format: 1,
        region_version: 0,
        log_id: 7,
        home: 1,
        digest: 2,
        capacity: Capacity {
            index_bytes: 3,
            value_bytes: 4,
        },
        is_out_of_space: false,
        leader: Some("a".into()),
        members: vec!["a".into(), "b".into()],
        revision: Revision(5),
        compacted: Revision(4),
        cleaning: Revision(3),
        cleaned: Revision(2),
        leases_cleaned: Position(6),
        ended_terms: vec![head_key(1, 8)],
        secret: Secret([0xab; 32]),
        origin: Origin {
            revision: Revision::FIRST,
            ms: 2,
        },
        import: None,
    }
}

fn decode(key: &Bytes, value: Bytes) -> Row {
    match RowKey::decode(key).unwrap() {
        RowKey::Row(row) => row,
        RowKey::Deletion { position, revision } => {
            Row::deletion(position, revision, value).unwrap()
        }
        RowKey::Auth(position) => Row::auth(position, &value).unwrap(),
        RowKey::Head(_) => panic!("a head"),
    }
}

#[test]
fn rows_keep_their_bytes() {
    let deletion = |last: &'static str| Record::Deletion {
        revision: Revision(5),
        first: "a".into(),
        last: last.into(),
    };
    let lease = LeaseId(8);
    let revocation = |revision| Record::Revocation { lease, revision };
    let user = User {
        name: "u".into(),
        roles: vec!["r".into()],
        password_hash: "h".into(),
        has_no_password: false,
        password_revision: 2,
    };
    let auth = Record::Auth(Box::new(AuthRecord {
        revision: 3,
        kind: Some(auth_record::Kind::User(user)),
    }));
    let uses = TokenUses {
        tokens: vec![1],
        until_ms: 5,
        now_ms: 4,
    };
    let uses = Record::Auth(Box::new(AuthRecord {
        revision: 3,
        kind: Some(auth_record::Kind::TokenUses(uses)),
    }));
    let cases = [
        (uses, "61", "08033a0e0a08010000000000000010051804"),
        (auth, "61", "0803120b0a01751201721a01682802"),
        (
            put(1).row.record,
            "70 0000000000000005 0000000000000003 0000000000000002 ffffffffffffffff 00000001 6b",
            "",
        ),
        (deletion("a"), "64 0000000000000005", "0a0161"),
        (deletion("c"), "64 0000000000000005", "0a0161120163"),
        (
            Record::Grant { lease, ttl: 60 },
            "67 0000000000000008 000000000000003c",
            "",
        ),
        (revocation(None), "72 0000000000000008 0000000000000000", ""),
        (
            revocation(Some(Revision(5))),
            "72 0000000000000008 0000000000000005",
            "",
        ),
    ];
    for (record, rest_of_key, value) in cases {
        let row = row(258, record);
        let key = row.encode_key();
        let stored = row.encode_value(&Bytes::new());
        let expected = format!("0000000000000102{}", rest_of_key.replace(' ', ""));
        assert_eq!(hex(&key), expected);
        assert_eq!(hex(&stored), value);
        assert_eq!(decode(&key, stored), row);
    }
}

#[test]
fn the_head_keeps_its_bytes_and_a_later_format_is_refused() {
    let import = Some(Import {
        source: 4,
        is_complete: true,
    });
    let head = Head {
        import,
        ..head(258)
    };
    let key = RowKey::of_head(head.key);
    let value = head.encode_value(Timestamp::from_version(3));
    assert_eq!(hex(&key), "0000000000000102680000000000000009");
    assert_eq!(
        hex(&value),
        "080110071a01612201612201622805300438034002480652040808100159010000000000000061020000000000000068037004\
         7a20abababababababababababababababababababababababababababababababab800103880101900102980104a00101"
    );
    assert_eq!(RowKey::decode(&key), Ok(RowKey::Head(head.key)));
    assert_eq!(Head::decode(head.key, &value).as_ref(), Ok(&head));
    let newer = Head {
        format: 2,
        region_version: 5,
        ..head.clone()
    };
    let newer_value = newer.encode_value(Timestamp::from_version(3));
    assert_eq!(hex(&newer_value), format!("0802{}b00105", hex(&value[2..])));
    assert_eq!(Head::decode(head.key, &newer_value), Ok(newer));
    assert_eq!(Head::decode(head.key, &[8, 3]), Err(Fatal::NewerFormat(3)));
    assert!(matches!(
        Head::decode(head.key, &[]),
        Err(Fatal::Corrupt(_))
    ));
}

#[test]
fn a_head_knows_which_others_came_before_it() {
    let mut last = head(20).taken_over(Term(12), Some("b".into()), Capacity::default());
    assert_eq!(last.key, head_key(21, 12));
    for own in [head_key(1, 8), head_key(5, 9), head_key(20, 9), last.key] {
        assert_eq!(last.check_continues(own), Ok(()));
    }
    for lost in [
        head_key(2, 8),
        head_key(21, 9),
        head_key(21, 10),
        head_key(22, 12),
    ] {
        assert_eq!(last.check_continues(lost), Err(Fatal::RolledBack));
    }
    for term in 13..20 {
        last = last.taken_over(Term(term), Some("b".into()), Capacity::default());
    }
    assert_eq!(last.check_continues(head_key(5, 9)), Ok(()));
    assert_eq!(
        last.check_continues(head_key(1, 8)),
        Err(Fatal::TooFarBehind)
    );
}

/// Returns keys that have a position and a known letter, and any rest.
fn near_key() -> impl Strategy<Value = Bytes> {
    let letter = prop::sample::select(&b"pdgrahx"[..]);
    (0..2_u8, letter, vec(0..3_u8, 0..48)).prop_map(|(first, letter, rest)| {
        [&[first, 0, 0, 0, 0, 0, 0, 1, letter][..], &rest]
            .concat()
            .into()
    })
}

proptest! {
    #[test]
    fn a_key_is_refused_or_encodes_to_itself(key in near_key()) {
        let encoded = match RowKey::decode(&key) {
            Ok(RowKey::Row(row)) => row.encode_key(),
            Ok(RowKey::Head(head)) => RowKey::of_head(head),
            Ok(RowKey::Deletion { position, revision }) => RowKey::of_deletion(position, revision),
            Ok(RowKey::Auth(position)) => RowKey::of_auth(position),
            Err(_) => return Ok(()),
        };
        prop_assert_eq!(encoded, key);
    }

    #[test]
    fn an_accepted_deletion_is_a_range(value in vec(prop::sample::select(&[0x0a, 0x12, 0, 1, 2][..]), 0..8)) {
        if let Ok(Row { record: Record::Deletion { first, last, .. }, .. }) =
            Row::deletion(Position(1), Revision(2), value.into())
        {
            prop_assert!(!first.is_empty() && first <= last);
        }
    }

    #[test]
    fn batches_are_assembled_from_any_order_with_repeats(
        order in Just(Vec::from_iter((1..=9).chain(1..=9))).prop_shuffle(),
    ) {
        let expected = [
            Batch { rows: vec![put(3), put(4)], head: head(5) },
            Batch { rows: vec![], head: head(6) },
            Batch { rows: vec![put(7)], head: head(8) },
        ];
        let mut tail = Tail::after(Position(2));
        let mut assembled = Vec::new();
        for position in order {
            let committed = Timestamp::from_version(position);
            if [2, 5, 6, 8].contains(&position) {
                let head = head(position);
                tail.receive(&RowKey::of_head(head.key), head.encode_value(committed), committed).unwrap();
            } else {
                let Written { row, value } = put(position);
                tail.receive(&row.encode_key(), value, committed).unwrap();
            }
            while let Some((batch, committed)) = tail.next_batch() {
                prop_assert_eq!(committed.version(), batch.head.key.position.0);
                assembled.push(batch);
            }
        }
        prop_assert_eq!(assembled, expected);
        prop_assert_eq!(tail.waiting_bytes(), 0);
    }
}
