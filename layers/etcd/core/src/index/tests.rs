//! Checks undoing, cleaning and trimming on random logs, each against an index that was built the plain way.

use super::*;
use crate::log::Put;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Put {
        key: u8,
        lease: i64,
    },
    Delete {
        first: u8,
        last: u8,
    },
    /// Grants the lease if it does not exist, and revokes it otherwise.
    Toggle {
        lease: i64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (1..5_u8, 0..3_i64).prop_map(|(key, lease)| Step::Put { key, lease }),
        1 => (1..5_u8, 0..3_u8).prop_map(|(first, more)| Step::Delete { first, last: first + more }),
        2 => (1..3_i64).prop_map(|lease| Step::Toggle { lease }),
    ];
    vec(step, 0..40)
}

struct Built {
    rows: Vec<Row>,
    index: Index,
    revision: Revision,
}

fn build(steps: &[Step]) -> Built {
    let mut built = Built {
        rows: Vec::new(),
        index: Index::default(),
        revision: Revision::FIRST,
    };
    for step in steps {
        let Some(record) = record(&built.index, built.revision.next(), step) else {
            continue;
        };
        if !matches!(
            record,
            Record::Grant { .. } | Record::Revocation { revision: None, .. }
        ) {
            built.revision = built.revision.next();
        }
        let position = Position(built.rows.len() as u64 + 1);
        let row = Row { position, record };
        built.index.apply(&row);
        built.rows.push(row);
    }
    built
}

fn record(index: &Index, revision: Revision, step: &Step) -> Option<Record> {
    let is_granted = |lease| index.grants().contains_key(&LeaseId(lease));
    match *step {
        Step::Put { key, lease } => {
            let old = index
                .keys()
                .get(&[key], revision)
                .map(|old| old.version.put);
            let put = Put {
                revision,
                create_revision: old.map_or(revision, |old| old.create_revision),
                version: old.map_or(1, |old| old.version + 1),
                lease: LeaseId(if is_granted(lease) { lease } else { 0 }),
                size: 1,
            };
            let key = Bytes::from(vec![key]);
            Some(Record::Put { key, put })
        }
        Step::Delete { first, last } => {
            let has_keys = (first..=last).any(|key| index.keys().get(&[key], revision).is_some());
            has_keys.then(|| Record::Deletion {
                revision,
                first: vec![first].into(),
                last: vec![last].into(),
            })
        }
        Step::Toggle { lease } if is_granted(lease) => {
            let lease = LeaseId(lease);
            let revision = index.keys().attached(lease).next().map(|_| revision);
            Some(Record::Revocation { lease, revision })
        }
        Step::Toggle { lease } => Some(Record::Grant {
            lease: LeaseId(lease),
            ttl: 5,
        }),
    }
}

fn load<'a>(cleaned: Revision, rows: impl IntoIterator<Item = &'a Row>) -> Index {
    let mut index = Index::new(cleaned);
    rows.into_iter().for_each(|row| index.apply(row));
    index
}

fn garbage(index: &Index, before: Revision) -> Vec<bytes::Bytes> {
    let mut pass = Pass::before(before);
    while !index.find_garbage(&mut pass) {}
    pass.into_keys().collect()
}

/// The events from a revision on, and the keys from just before it.
#[derive(Debug, PartialEq)]
struct Visible {
    keys: Vec<Option<Entry>>,
    changes: Vec<Change>,
    grants: BTreeMap<LeaseId, Grant>,
    attached: Vec<Vec<Key>>,
    digest: u64,
}

fn visible(index: &Index, from: Revision, until: Revision) -> Visible {
    let everything = Interest {
        span: Span::new(&vec![0].into(), &vec![0].into()),
        puts: true,
        deletions: true,
        previous_after: Some(Revision::NEVER),
    };
    let mut keys = Vec::new();
    for revision in from.previous().0..=until.0 {
        keys.extend((1..5).map(|key| index.keys().get(&[key], Revision(revision))));
    }
    let attached = |lease| Vec::from_iter(index.keys().attached(LeaseId(lease)).cloned());
    Visible {
        keys,
        changes: index
            .changes(&everything, from, until)
            .expect("no revision is large")
            .changes,
        grants: index.grants().clone(),
        digest: index.digest(),
        attached: (1..3).map(attached).collect(),
    }
}

proptest! {
    #[test]
    fn the_versions_of_a_span_give_the_same_events_as_the_history(steps in steps(), from in 1..20_i64, first in 1..5_u8, more in 1..4_u8) {
        let index = build(&steps).index;
        let span = Span::new(&vec![first].into(), &vec![first + more].into());
        let fields = |event: &history::Event| (event.key.clone(), event.revision, event.position);
        let expected = index.history.from(Revision(from)).filter(|event| span.contains(&event.key));
        let found = history::events_of(&index.keys, &span, Revision(from));
        prop_assert_eq!(Vec::from_iter(found.map(|event| fields(&event))), Vec::from_iter(expected.map(fields)));
    }

    #[test]
    fn undone_rows_leave_no_trace(steps in steps(), kept in any::<prop::sample::Index>()) {
        let mut whole = build(&steps);
        let start = build(&steps[..kept.index(steps.len() + 1)]);
        for row in whole.rows[start.rows.len()..].iter().rev() {
            whole.index.undo(row);
        }
        let state = |index| visible(index, Revision::FIRST, whole.revision);
        prop_assert_eq!(state(&whole.index), state(&start.index));
        prop_assert_eq!(whole.index.bytes(), start.index.bytes());
    }

    #[test]
    fn a_log_loads_alike_after_each_deletion_of_the_cleaner(
        steps in steps(),
        compacted in any::<prop::sample::Index>(),
        leases_first in any::<bool>(),
    ) {
        let Built { mut rows, mut index, revision } = build(&steps);
        // A full index is cleaned to one beyond its revision.
        let compacted = Revision(1 + compacted.index(revision.0 as usize + 1) as i64);
        let expected = visible(&index, compacted, revision);
        let end = Position(rows.len() as u64);
        let mut passes = [
            garbage(&index, compacted),
            index.spent_leases(end).map_or(Vec::new(), |spent| spent.keys),
        ];
        if leases_first {
            passes.reverse();
        }
        for key in passes.concat() {
            let count = rows.len();
            rows.retain(|row| row.encode_key() != key);
            prop_assert_eq!(rows.len(), count - 1, "garbage names a row exactly once");
            let loaded = load(Revision::NEVER, &rows);
            prop_assert_eq!(&visible(&loaded, compacted, revision), &expected);
        }
        index.trim(compacted, end);
        let loaded = load(compacted, &rows);
        prop_assert_eq!(&visible(&index, compacted, revision), &expected);
        prop_assert_eq!(&visible(&loaded, compacted, revision), &expected);
        prop_assert_eq!(index.bytes(), loaded.bytes());
        prop_assert!(garbage(&load(Revision::NEVER, &rows), compacted).is_empty());
    }
}

#[test]
fn a_pass_covers_a_large_deletion_in_several_steps() {
    const KEYS: u16 = 20_000;
    let key = |number: u16| bytes::Bytes::copy_from_slice(&number.to_be_bytes());
    let put = crate::log::Put {
        revision: Revision(2),
        version: 1,
        ..Default::default()
    };
    let puts = (0..KEYS).map(|number| Record::Put {
        key: key(number),
        put,
    });
    let deletion = Record::Deletion {
        revision: Revision(3),
        first: key(0),
        last: key(KEYS),
    };
    let rows = Vec::from_iter(
        (1..)
            .zip(puts.chain([deletion]))
            .map(|(position, record)| Row {
                position: Position(position),
                record,
            }),
    );
    let index = load(Revision(3), &rows);
    assert!(!index.find_garbage(&mut Pass::before(Revision(4))));
    assert!(
        garbage(&index, Revision(4))
            .into_iter()
            .eq(rows.iter().map(Row::encode_key))
    );
}
