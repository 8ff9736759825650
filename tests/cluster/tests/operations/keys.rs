//! `ctl` takes and shows keys as the user wrote them, and errors name their cause.

use std::process::Command;
use yadkv_client::{Api, Client, Options};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::{Cluster, binary, outcome};

#[test]
fn ctl_addresses_the_keys_of_any_keyspace() {
    let cluster = Cluster::start(&["schedule.merge_regions=false"]);
    let run = |command| cluster.command(command).unwrap();
    run("ctl keyspace create shop");
    run("txn --keyspace shop put pear 7");
    assert_has(
        &run("ctl region split --keyspace shop --txn m"),
        &["transactional shop: m"],
    );
    assert_has(
        &run("ctl region --keyspace shop --txn --key pear"),
        &["transactional shop: m"],
    );
    let listed = run("ctl region --keyspace shop");
    assert_has(&listed, &["raw shop begins", "transactional shop begins"]);
    assert!(!listed.contains("DEFAULT"), "{listed}");

    assert_eq!(
        cluster.ctl(&["mvcc", "--keyspace", "shop", "pear"])[0]["value"],
        "7"
    );
    assert_eq!(cluster.ctl(&["mvcc", "pear"]).len(), 0);

    assert_has(
        &run("ctl rule set fruit --from a --to z"),
        &["raw DEFAULT: a", "raw keys only"],
    );
    run("ctl rule set orders --keyspace shop --txn --from m --to t");
    assert_has(
        &run("ctl rule"),
        &["transactional shop: m", "transactional shop: t"],
    );

    run("ctl keyspace disable shop");
    assert_has(
        &cluster.command("txn --keyspace shop get pear").unwrap_err(),
        &["keyspace shop is disabled"],
    );
    assert_has(
        &cluster.command("ctl region --keyspace shoe").unwrap_err(),
        &["shoe"],
    );

    let with_variable = |pd: &str, args: &[&str]| {
        outcome(
            &Command::new(binary())
                .env("YADKV_PD", pd)
                .args(args)
                .output()
                .unwrap(),
        )
    };
    assert_has(
        &with_variable(&cluster.pd(), &["ctl", "keyspace"]).unwrap(),
        &["shop"],
    );
    // The flag takes precedence.
    let unused = &yadkv_test_kit::free_addresses(1)[0];
    with_variable(unused, &["raw", "--pd", &cluster.pd(), "put", "a", "1"]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_write_names_the_transaction_that_holds_the_lock() {
    let cluster = Cluster::start(&[]);
    cluster.command("ctl keyspace create shop").unwrap();
    let api = Api::V2 {
        keyspace: "shop".into(),
    };
    let client = Client::connect(
        cluster.endpoints.clone(),
        Options {
            api,
            ..Options::default()
        },
    );
    let holder = client.await.unwrap().transactions().begin().await.unwrap();
    holder.get_for_update("h").await.unwrap();
    let start_ts = holder.start().await.unwrap().version().to_string();

    assert_has(
        &cluster.command("ctl locks --keyspace shop").unwrap(),
        &["shop", &start_ts],
    );
    assert_eq!(cluster.ctl(&["locks", "--keyspace", "DEFAULT"]).len(), 0);
    let errors = cluster.command("txn --keyspace shop put h 1").unwrap_err();
    let [notice, error] = errors.lines().collect::<Vec<_>>()[..] else {
        panic!("{errors}");
    };
    assert_has(notice, &["waiting", "key \"h\"", &start_ts]);
    assert_has(error, &["key \"h\"", &start_ts]);
    assert!(
        !errors.contains("b\"") && !error.contains("cluster"),
        "{errors}"
    );
}
