//! PD refuses to remove or drain a live store that a placement rule needs.

use crate::harness::Harness;
use yadkv_placement_core::{AdminCommand, StoreCommand};
use yadkv_proto::id::StoreId;
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::yadkvpb::SetRuleRequest;

fn zones(names: &[&str]) -> Vec<Place> {
    vec![Place {
        level: "zone".into(),
        values: names.iter().map(|name| (*name).into()).collect(),
    }]
}

/// Starts a cluster with one rule and five stores, in zones a, a, a, b and c.
fn started(rule: Rule) -> (Harness, Vec<u64>) {
    let mut harness = Harness::new(1, 1);
    harness.start_all();
    let stores = harness.register_stores(&["a", "a", "a", "b", "c"]);
    let request = SetRuleRequest {
        header: harness.header(),
        rule: Some(Rule {
            name: "pinned".into(),
            ..rule
        }),
        anyway: false,
    };
    harness.call(1, request).unwrap();
    (harness, stores)
}

fn order(harness: &mut Harness, store: u64, order: StoreCommand) -> Result<(), String> {
    let response = harness.admin(1, AdminCommand::Store(StoreId(store), order));
    response.map_err(|error| error.to_string())
}

#[test]
fn a_store_that_a_rule_needs_stays() {
    let with = |stores, leaders, learners, learner_stores| Rule {
        stores,
        leaders,
        learners,
        learner_stores,
        ..Rule::default()
    };
    let both = || zones(&["a", "b"]);
    for (rule, needed, role) in [
        (with(zones(&["a"]), vec![], 0, vec![]), 0, "voters"),
        (with(vec![], zones(&["b"]), 0, vec![]), 3, "leaders"),
        (with(vec![], vec![], 1, zones(&["b"])), 3, "learners"),
        (with(both(), vec![], 1, both()), 0, "voters and learners"),
    ] {
        let (mut harness, stores) = started(rule);
        let expected = format!(
            "rule pinned needs store {}: its {role} require",
            stores[needed]
        );
        for kind in [StoreCommand::Remove, StoreCommand::Drain] {
            let error = order(&mut harness, stores[needed], kind).unwrap_err();
            assert!(error.contains(&expected), "{error}");
        }
        assert_eq!(order(&mut harness, stores[4], StoreCommand::Remove), Ok(()));
    }
}

#[test]
fn a_store_can_go_once_it_has_a_replacement_or_is_unresponsive() {
    let (mut harness, stores) = started(Rule {
        stores: zones(&["a"]),
        ..Rule::default()
    });
    harness.register_stores(&["a"]);
    assert_eq!(order(&mut harness, stores[0], StoreCommand::Remove), Ok(()));
    assert!(order(&mut harness, stores[1], StoreCommand::Remove).is_err());
    // These stores send no heartbeats.
    harness.run(21_000);
    assert_eq!(order(&mut harness, stores[1], StoreCommand::Remove), Ok(()));
}
