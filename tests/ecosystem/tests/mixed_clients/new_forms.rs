//! TiKV's clients read what only the SDK can write: keys that expire, counters and range deletions.

use super::clients::{Client, GoClient, Pairs, RustClient, Target};
use super::run::block_on;
use super::workload::{Group, Plan};
use crate::support::clients::build_go;
use std::path::Path;
use std::time::Duration;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::random::Random;
use yadkv_test_kit::{Cluster, regions};

async fn reads<C: Client>(target: &Target) -> [Pairs; 2] {
    let mut client = C::connect(target).await;
    client
        .begin(&Plan::draw(&mut Random::new(0), Group(0)))
        .await
        .unwrap();
    let keys = ["counter", "deleted", "expired", "live"].map(String::from);
    let mut found = client.get(&keys, None).await.unwrap();
    found.sort();
    let scanned = client.scan("a".into().."z".into(), false).await.unwrap();
    client.rollback().await;
    [found, scanned]
}

#[test]
fn the_go_and_rust_clients_see_what_the_sdk_sees() {
    let go_worker = build_go("worker", Path::new(env!("CARGO_TARGET_TMPDIR")));
    let cluster = Cluster::start(&[]);
    let target = Target {
        endpoints: cluster.endpoints.clone(),
        go_worker,
    };
    block_on(async {
        let db = regions::connect(&cluster).await.transactions();
        let written = db.run(async |transaction| {
            transaction.add("counter", -7)?;
            transaction.put("deleted", "1")?;
            transaction.put_with_ttl("expired", "1", Duration::from_millis(200))?;
            transaction.put_with_ttl("live", "1", Duration::from_secs(3600))
        });
        written.await.unwrap();
        db.delete_prefix("del").await.unwrap();
        wait_for("the key expires", async || {
            db.get("expired").await.unwrap().is_none().then_some(())
        })
        .await;
        let expected = vec![
            ("counter".to_owned(), "-7".to_owned()),
            ("live".to_owned(), "1".to_owned()),
        ];
        assert_eq!(
            reads::<GoClient>(&target).await,
            [expected.clone(), expected.clone()]
        );
        assert_eq!(
            reads::<RustClient>(&target).await,
            [expected.clone(), expected]
        );
    });
}
