//! What stores and commands do while PD lacks members.

use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, Process, assert_has, eventually};

fn wait_for_log(stores: &[Process], text: &str) {
    eventually(&format!("every store logs {text:?}"), TIMEOUT, || {
        let all_have = stores.iter().all(|store| store.log().contains(text));
        all_have.then_some(())
    });
}

#[test]
fn stores_return_from_another_clusters_pd_on_a_members_address() {
    let mut cluster = Cluster::start(&["store.heartbeat_interval=500ms"]);
    cluster.pds.iter_mut().for_each(Process::kill);
    let address = cluster.replace_member_with_empty_pd(0);
    let warning = format!("{address} belongs to another cluster");
    wait_for_log(&cluster.stores, &warning);

    cluster.pds[1..].iter_mut().for_each(Process::start);
    wait_for_log(&cluster.stores, "the placement driver responds again");
    // A split needs the store's calls, and a known leader its heartbeat stream.
    cluster.endpoints.remove(0);
    eventually("every region has reported its leader", TIMEOUT, || {
        let regions = cluster.rows(&["region"])?;
        let has_reported = |region: &serde_json::Value| region["leader"]["term"].is_u64();
        regions.iter().all(has_reported).then_some(())
    });
    cluster.ctl(&["region", "split", "m"]);
}

#[test]
fn a_command_says_that_pd_lacks_a_majority() {
    let mut cluster = Cluster::start(&[]);
    cluster.pds[1..].iter_mut().for_each(Process::kill);
    let error = eventually("the last member knows no leader", TIMEOUT, || {
        let error = cluster.command("ctl store").err()?;
        error.contains("majority").then_some(error)
    });
    assert_has(&error, &[&cluster.endpoints[0], "not leader"]);
}

#[test]
fn every_feature_works_after_two_members_restart_without_the_third() {
    let mut cluster = Cluster::start(&[]);
    cluster.pds.iter_mut().for_each(Process::kill);
    cluster.pds[..2].iter_mut().for_each(Process::start);
    eventually("PD issues timestamps", TIMEOUT, || {
        cluster.command("txn put key value").ok()
    });
    // The dead member is the last in `--pd`.
    for command in [
        "ctl keyspace create shop",
        "ctl access grant app write --keyspace shop",
        "ctl keyspace disable shop",
        "ctl rule set all --replicas 3",
    ] {
        if let Err(error) = cluster.command(command) {
            panic!("{command}: {error}");
        }
    }
}

#[test]
fn the_refusal_of_a_member_is_reported_although_a_later_one_is_down() {
    let mut cluster = Cluster::start(&[]);
    cluster.servers().into_iter().for_each(Process::kill);
    cluster.pds[..2].iter_mut().for_each(Process::start);
    eventually("PD has a leader", TIMEOUT, || {
        cluster.command("ctl store").ok()
    });
    let error = cluster.command("ctl keyspace create shop").unwrap_err();
    assert_has(&error, &["no store has confirmed"]);
}

#[test]
fn an_empty_pd_is_reported_with_both_remedies() {
    let mut cluster = Cluster::start(&[]);
    let address = cluster.replace_member_with_empty_pd(0);
    for command in ["cluster", "doctor"] {
        let output = cluster.yadkv(&["ctl", "--pd", &address, command]);
        assert_has(
            &String::from_utf8(output.stdout).unwrap(),
            &["not bootstrapped", "bootstrap.stores", "yadkv pd --recover"],
        );
    }
}
