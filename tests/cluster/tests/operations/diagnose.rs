//! `ctl doctor` and `ctl debug-bundle` on clusters with real faults.

use crate::operations::WAIT;
use serde_json::Value;
use yadkv_client::{Client, Options};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::watch::next;
use yadkv_test_kit::{Cluster, Setup, eventually};

/// Returns the findings of one check that are not `ok`, and whether the command has succeeded.
fn doctor(cluster: &Cluster, check: &str) -> (String, bool) {
    let output = cluster.yadkv(&["ctl", "--pd", &cluster.pd(), "--json", "doctor"]);
    let findings = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let findings = Vec::from_iter(
        findings
            .map(Result::unwrap)
            .filter(|one| one["check"] == check),
    );
    assert!(!findings.is_empty(), "{check}: {output:?}");
    let problems = findings.iter().filter(|one| one["level"] != "ok");
    (
        problems.map(Value::to_string).collect(),
        output.status.success(),
    )
}

#[test]
fn doctor_finds_a_wrong_clock_a_missing_backup_and_dead_servers() {
    let settings = &["schedule.store_disconnect_time=5s"];
    let mut cluster = Cluster::start_with(Setup {
        settings,
        clocks: true,
        tls: true,
        ..Setup::default()
    });
    for check in ["servers", "versions", "clocks", "scheduling", "gc"] {
        assert_eq!(doctor(&cluster, check).0, "", "{check}");
    }
    assert_has(
        &doctor(&cluster, "backups").0,
        &["there is no backup", "yadkv backup schedule"],
    );
    assert_has(&doctor(&cluster, "replication").0, &["the stores are on 1"]);

    let store = format!("store {}", cluster.store_id(1));
    cluster.clocks.as_ref().unwrap().set("store-1", 120);
    let clocks = eventually("the clock is reported", WAIT, || {
        Some(doctor(&cluster, "clocks").0).filter(|found| !found.is_empty())
    });
    assert_has(&clocks, &[&store, "ahead of the others", "chrony"]);

    cluster.stores[1].kill();
    let (servers, has_succeeded) = doctor(&cluster, "servers");
    assert_has(&servers, &[&store, "cannot be asked"]);
    assert!(!has_succeeded);
    eventually("the store is reported as disconnected", WAIT, || {
        doctor(&cluster, "replication")
            .0
            .contains(&store)
            .then_some(())
    });

    cluster.pds[..2].iter_mut().for_each(|member| member.kill());
    eventually("PD's lost quorum is reported", WAIT, || {
        doctor(&cluster, "servers")
            .0
            .contains("majority")
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debug_bundle_has_no_keys_or_values() {
    const SECRET: &str = "zebra";
    let mut cluster = Cluster::start(&[
        "bootstrap.borders=[\"zebra\"]",
        "schedule.merge_regions=false",
    ]);
    for command in [
        "raw put zebra zebra",
        "txn put zebra zebra",
        "ctl region split zebra",
        "ctl rule set stripes --txn --from zebra --to zebras",
    ] {
        cluster.command(command).unwrap();
    }
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    let holder = client.transactions().begin().await.unwrap();
    holder.get_for_update(SECRET).await.unwrap();
    let mut watch = client.raw().watch_prefix(SECRET).await.unwrap();
    next(&mut watch).await.unwrap();
    let dead = cluster.store_id(2);
    cluster.stores[2].kill();

    let path = cluster.folder.path().join("bundle.json");
    let command = format!("ctl debug-bundle --output {}", path.display());
    assert_has(
        &cluster.command(&command).unwrap(),
        &[&format!("store {dead}"), "is missing"],
    );
    let text = std::fs::read_to_string(&path).unwrap();
    for form in [SECRET, "7a65627261", "7A65627261"] {
        assert_eq!(text.lines().find(|line| line.contains(form)), None);
    }
    assert_has(
        &text,
        &[
            "yadkv_store_",
            "yadkv_pd_",
            "store.memory",
            "stripes",
            cluster.stores[0].address(),
        ],
    );
    let bundle: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        bundle["regions"].as_array().unwrap().len(),
        cluster.ctl(&["region"]).len()
    );
    assert_has(
        &cluster.command(&command).unwrap_err(),
        &["bundle.json", "exists"],
    );
}
