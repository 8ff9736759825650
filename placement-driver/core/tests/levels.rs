//! The oldest release that may join, and the persisted command level.

use crate::harness::Harness;
use yadkv_placement_core::RequestError;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb::PutStoreRequest;
use yadkv_proto::release;
use yadkv_proto::yadkvpb::{Envelope, ShareSettingsRequest};

#[test]
fn a_store_before_the_oldest_release_is_refused_with_the_upgrade_step() {
    let mut harness = Harness::new(1, 1);
    harness.start_all();
    let leader = harness.await_leader();
    // It would be the first store, so no other one's level keeps it out.
    let request = PutStoreRequest {
        header: harness.header(),
        store: Some(Store {
            id: 1,
            address: "store1:20160".into(),
            git_hash: "yadkv-0.4.0/7".into(),
            ..Store::default()
        }),
    };
    let Err(RequestError::Invalid(reason)) = harness.call(leader, request) else {
        panic!("the store is refused");
    };
    assert!(
        reason.contains("release 0.4.0") && reason.ends_with(release::UPGRADE_STEP),
        "{reason}"
    );
}

#[test]
fn a_member_before_the_oldest_release_is_neither_admitted_nor_counted() {
    let downgrades: [fn(&mut Envelope); 2] = [
        |envelope| envelope.greeting = None,
        |envelope| envelope.greeting.as_mut().unwrap().commands = release::OLDEST_COMMANDS - 1,
    ];
    for downgrade in downgrades {
        let mut harness = Harness::new(3, 1);
        harness.tamper = Some(Box::new(move |envelope| {
            if envelope.from.unwrap().id == 3 {
                downgrade(envelope);
            }
            1
        }));
        harness.start_all();
        let leader = harness.await_leader();
        harness.run(1000);
        let cluster = harness.member(leader).unwrap().cluster();
        assert_eq!(cluster.level(), release::OLDEST_COMMANDS);
        assert_eq!(cluster.incarnation(PeerId(3)), None);

        harness.kill(3 - leader, false);
        harness.run(5000);
        assert_eq!(harness.leader(), None);
    }
}

#[test]
fn the_level_and_its_features_outlast_a_member_that_does_not_return() {
    let mut harness = Harness::new(3, 1);
    harness.start_all();
    harness.register_stores(&["a"]);
    for id in harness.ids() {
        harness.kill(id, true);
    }
    for id in [1, 2] {
        harness.start(id).unwrap();
    }
    let leader = harness.await_leader();
    let cluster = harness.member(leader).unwrap().cluster();
    assert_eq!(cluster.level(), release::COMMANDS);
    let request = ShareSettingsRequest {
        header: harness.header(),
        settings: Vec::new(),
    };
    let response = harness.call(leader, request);
    assert!(
        matches!(&response, Ok(PdResponse::ShareSettings(_))),
        "{response:?}"
    );
}
