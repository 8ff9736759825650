//! PD balances replicas and load across zones and across added, drained and lost stores, while
//! clients keep running.

use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_test_kit::hot_region::{Readers, busiest};
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, eventually, eventually_ok, presplit_setting};

const TIMEOUT: Duration = Duration::from_secs(90);

fn spread(writer: u64, number: u64) -> String {
    let first = (writer * 31 + number * 7) as u8 as char;
    format!("{first}-{writer}-{number}")
}

/// Returns the output of `ctl store ID`.
fn store(cluster: &Cluster, id: &str) -> Value {
    cluster.rows(&["store", id]).unwrap().swap_remove(0)
}

/// Returns the human-readable output and errors of a `ctl` command.
fn ctl_text(cluster: &Cluster, args: &[&str]) -> String {
    let pd = cluster.pd();
    let output = cluster.yadkv(&[&["ctl", "--pd", &pd], args].concat());
    let ctl_text = [output.stdout, output.stderr].concat();
    String::from_utf8(ctl_text).unwrap()
}

/// Succeeds if every store has more than five replicas, their counts differ by at most two, and no operator
/// is running.
fn check_balance(cluster: &Cluster, store_count: usize) -> Result<(), String> {
    let stores = cluster.rows(&["store"]).ok_or("no list of stores")?;
    let up = stores.iter().filter(|store| store["state"] == "Up");
    let mut counts = Vec::from_iter(up.map(|store| store["region_count"].as_u64().unwrap()));
    counts.sort_unstable();
    let is_even =
        counts.len() == store_count && counts[0] > 5 && counts[store_count - 1] - counts[0] <= 2;
    let mut operators = cluster
        .rows(&["operator", "list"])
        .ok_or("no list of operators")?;
    operators.retain(|operator| operator["status"] == "RUNNING");
    if is_even && operators.is_empty() {
        return Ok(());
    }
    Err(format!(
        "replicas {counts:?}, operators {}",
        Value::from(operators)
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_move_to_new_stores_and_off_drained_ones() {
    let regions = presplit_setting(12);
    let mut cluster = Cluster::start(&[&regions, "schedule.interval=200ms"]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let load = Load::start(&client.await.unwrap().raw(), 8, spread);
    let first = cluster.store_id(0).to_string();
    let refused = ctl_text(&cluster, &["store", "drain", &first]);
    assert!(refused.contains("add a store first"), "{refused}");
    let refused = cluster.command(&format!("ctl store drain {first} --dry-run"));
    assert!(refused.unwrap_err().contains("add a store first"));

    let new: Vec<usize> = (0..2).map(|_| cluster.add_store()).collect();
    let new: Vec<String> = new
        .into_iter()
        .map(|new| cluster.store_id(new).to_string())
        .collect();
    eventually_ok("the new stores have their share", TIMEOUT, || {
        check_balance(&cluster, 5)
    });
    load.wait_for_progress(300, "while data moved");
    let operators = ctl_text(&cluster, &["operator", "list"]);
    assert!(operators.contains("balance data: store "), "{operators}");
    let moved = cluster.rows(&["region", "--store", &new[0]]).unwrap();
    let why = ctl_text(&cluster, &["region", "why", &moved[0]["id"].to_string()]);
    assert!(
        why.contains("  placed: ") && why.contains(": balance "),
        "{why}"
    );
    assert!(why.contains("benefit/cost "), "{why}");

    eventually_ok("a dry run counts the store's replicas", TIMEOUT, || {
        let plan = cluster
            .ctl(&["store", "remove", &first, "--dry-run"])
            .swap_remove(0);
        let store = store(&cluster, &first);
        assert_eq!(store["state"], "Up");
        let is_right = plan["replicas"] == store["region_count"] && plan["bytes"] != 0;
        is_right.then_some(()).ok_or(format!("{plan} for {store}"))
    });
    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", "drain", &first]);
    eventually("the drained store is empty", TIMEOUT, || {
        let store = store(&cluster, &first);
        let empty = store["region_count"] == 0 && store["peer_count"] == 0;
        (empty && store["state"] == "Draining").then_some(())
    });
    let shown = ctl_text(&cluster, &["store", &first]);
    assert!(shown.contains("drain complete"), "{shown}");
    // The Draining state survives a restart.
    cluster.stores[0].kill();
    cluster.stores[0].start();
    load.wait_for_progress(300, "without the drained store");
    assert_eq!(store(&cluster, &first)["state"], "Draining");

    cluster.run(&["ctl", "--pd", &cluster.pd(), "store", "keep", &first]);
    eventually_ok("the store gets replicas again", TIMEOUT, || {
        check_balance(&cluster, 5)
    });
    println!("{} writes", load.stop().await);
}

#[test]
fn replicas_spread_over_zones_and_follow_placement_rules() {
    let settings = [
        "schedule.interval=200ms",
        "schedule.store_disconnect_time=5s",
        "schedule.store_dead_time=5s",
    ];
    let mut cluster = Cluster::start(&[&[presplit_setting(4).as_str()], &settings[..]].concat());
    let wrong = cluster.add_store();
    cluster.store_id(wrong);
    cluster.stores[wrong].kill();
    cluster.stores[wrong].set("store.labels=room=7");
    cluster.stores[wrong].start();
    assert!(!cluster.stores[wrong].wait(TIMEOUT), "the label is unknown");
    let log = cluster.stores[wrong].log();
    assert!(
        log.contains("room=7") && log.contains("zone, rack, host"),
        "{log}"
    );

    let mut zones = std::collections::BTreeMap::new();
    for (place, zone) in ["a", "a", "b", "c"].into_iter().enumerate() {
        zones.insert(cluster.store_id(place).to_string(), zone);
        cluster.stores[place].kill();
        cluster.stores[place].set(&format!("store.labels=zone={zone}"));
        cluster.stores[place].start();
    }
    let in_three_zones = |cluster: &Cluster| {
        let apart = |region: &Value| {
            let peers = region["peers"].as_array().into_iter().flatten();
            // A region with two voters and a learner would not survive the loss of a store.
            let voters = peers.filter(|peer| peer["role"] == "Voter");
            let live = voters.filter(|peer| peer["store_state"] == "Up");
            let zones = live.filter_map(|peer| zones.get(&peer["store_id"].to_string()));
            zones.collect::<BTreeSet<_>>().len() == 3
        };
        cluster.rows(&["region"])?.iter().all(apart).then_some(())
    };
    eventually("every region is in three zones", TIMEOUT, || {
        in_three_zones(&cluster)
    });
    // A placement rule overrides the default for a key range.
    let refused = ctl_text(&cluster, &["rule", "set", "far", "--stores", "zone=z"]);
    assert!(refused.contains("only 0 stores match"), "{refused}");
    let blocked = "rule set far --from k --to m --stores zone=z --anyway --dry-run";
    eventually_ok("a dry run names what blocks the rule", TIMEOUT, || {
        let shown = ctl_text(&cluster, &Vec::from_iter(blocked.split(' ')));
        let is_named = shown.contains("is blocked: rule far: voter not allowed");
        is_named.then_some(()).ok_or(shown)
    });
    assert!(cluster.command(&format!("ctl {blocked}")).is_err());
    assert!(cluster.ctl(&["rule"]).is_empty());
    let near = "rule set near --from k --to m --replicas 1 --stores zone=b";
    cluster.ctl(&near.split(' ').collect::<Vec<_>>());
    eventually("their only replica is in zone b", TIMEOUT, || {
        let region = cluster.rows(&["region", "--key", "k"])?.swap_remove(0);
        let peers = region["peers"].as_array()?;
        let there = zones.get(&peers[0]["store_id"].to_string()) == Some(&"b");
        let rule = cluster.rows(&["rule"])?.swap_remove(0);
        let obeyed = rule["region_count"] == 1 && rule["astray_count"] == 0;
        (peers.len() == 1 && there && obeyed).then_some(())
    });
    cluster.ctl(&["rule", "remove", "near"]);
    eventually("default placement is restored", TIMEOUT, || {
        in_three_zones(&cluster)
    });
    // The other store in the same zone takes over the replicas of a lost store.
    cluster.stores[0].kill();
    eventually("the lost replicas are replaced", TIMEOUT, || {
        in_three_zones(&cluster)
    });
}

#[test]
fn regions_with_a_learner_are_balanced_and_merge() {
    let mut cluster = Cluster::start(&[&presplit_setting(6), "schedule.interval=200ms"]);
    let place = cluster.add_store();
    let remote = cluster.store_id(place);
    cluster.stores[place].kill();
    cluster.stores[place].set("store.labels=zone=c");
    cluster.stores[place].start();
    let rule = "rule set far --learners 1 --learner-stores zone=c";
    eventually("the rule is accepted", TIMEOUT, || {
        cluster.rows(&Vec::from_iter(rule.split(' ')))
    });
    let count = |cluster: &Cluster, store: u64, role: &str| {
        let regions = cluster.ctl(&["region"]);
        let peers = regions
            .iter()
            .flat_map(|one| one["peers"].as_array().unwrap());
        let there = peers.filter(|peer| peer["store_id"] == store && peer["role"] == role);
        there.count()
    };
    let regions = cluster.ctl(&["region"]).len();
    eventually("every region has its learner", TIMEOUT, || {
        (count(&cluster, remote, "Learner") == regions).then_some(())
    });

    let place = cluster.add_store();
    let new = cluster.store_id(place);
    eventually("the new store has its share", TIMEOUT, || {
        (count(&cluster, new, "Voter") >= regions * 3 / 4 - 1).then_some(())
    });
    assert_eq!(count(&cluster, remote, "Learner"), regions);

    let [source, target] =
        ["a", "\\x90"].map(|key| cluster.ctl(&["region", "--key", key]).swap_remove(0));
    assert_eq!(source["end_key"], target["start_key"]);
    let [source, target] = [source, target].map(|region| region["id"].to_string());
    eventually("two regions merge", TIMEOUT, || {
        // PD refuses this while either region has an operator.
        cluster.rows(&["region", "merge", &source, &target]);
        (cluster.ctl(&["region"]).len() == regions - 1).then_some(())
    });
    assert_eq!(count(&cluster, remote, "Learner"), regions - 1);
}

#[test]
fn a_rebalance_shows_its_progress_and_the_doctor_notices_its_stop() {
    let regions = presplit_setting(12);
    let mut cluster = Cluster::start_with_short_timers(&[
        &regions,
        "schedule.interval=200ms",
        "schedule.balance_data=false",
    ]);
    let shows = |cluster: &Cluster, command: &str, expected: &str| {
        eventually_ok(&format!("{command} shows {expected}"), TIMEOUT, || {
            let shown = ctl_text(cluster, &[command]);
            shown.contains(expected).then_some(()).ok_or(shown)
        });
    };
    cluster.add_store();
    shows(&cluster, "cluster", "balancing of data is switched off");
    let rebalance = || cluster.ctl(&["cluster"])[0]["rebalance"].clone();
    let replicas = 3 * cluster.ctl(&["region"]).len() as u64;
    let left = rebalance()["replicas_left"].as_u64().unwrap();
    assert!(
        (replicas / 8..=replicas / 4 + 1).contains(&left),
        "{left} of {replicas}"
    );
    shows(&cluster, "doctor", "rebalancing has stopped");

    cluster.ctl(&["config", "set", "schedule.balance_data=true"]);
    eventually_ok("the new store has its share", TIMEOUT, || {
        check_balance(&cluster, 4)
    });
    eventually("the rebalance ends", TIMEOUT, || {
        rebalance().is_null().then_some(())
    });
    assert!(!ctl_text(&cluster, &["doctor"]).contains("rebalancing"));

    // Repairs that are switched off wait too.
    cluster.ctl(&["config", "set", "schedule.check_replicas=false"]);
    cluster.ctl(&["rule", "set", "four", "--replicas", "4"]);
    shows(&cluster, "cluster", "schedule.check_replicas is off");
    shows(&cluster, "doctor", "rebalancing has stopped");
    let rule = cluster.ctl(&["rule", "list"]).remove(0);
    assert_eq!(rule["astray_count"], rule["region_count"], "{rule}");
    assert!(rule["astray_count"].as_u64() > Some(0), "{rule}");
    cluster.ctl(&["rule", "remove", "four"]);
    let id = cluster.store_id(3).to_string();
    cluster.ctl(&["store", "drain", &id]);
    let left = eventually("the drain is shown", TIMEOUT, || {
        cluster.ctl(&["store", &id])[0]["leaving"]["bytes"].as_u64()
    });
    assert!(left < 1 << 20, "{left} bytes in empty regions");
}

#[tokio::test(flavor = "multi_thread")]
async fn pd_learns_that_a_range_is_hot_and_that_it_has_cooled_down() {
    let cluster = Cluster::start(&["schedule.balance_load=false"]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let readers = Readers::start(&client.await.unwrap().raw(), 4, 500).await;
    let region = cluster.ctl(&["region", "--key", "hot"])[0]["id"].to_string();
    let load = || cluster.rows(&["region", "why", &region])?[0]["load"].as_u64();
    // The periodic heartbeat would be too late for this limit.
    let limit = Duration::from_secs(30);
    eventually("the region is hot", limit, || {
        load().filter(|load| *load > 100)
    });
    readers.stop().await;
    eventually("the region is idle", limit, || {
        load().filter(|load| *load == 0)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn hot_region_is_split_and_its_load_balanced() {
    let cluster = Cluster::start(&["schedule.interval=200ms"]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let before = cluster.rows(&["region"]).unwrap().len();
    let readers = Readers::start(&raw, 32, 5000).await;
    eventually("no store answers half of all gets", TIMEOUT, || {
        (busiest(&cluster, Duration::from_secs(1)) < 0.5).then_some(())
    });
    assert!(cluster.rows(&["region"]).unwrap().len() > before);
    let busy = |store: &Value| store["load"].as_u64().unwrap() > 100;
    // A new leader measures its load for a few seconds before reporting it.
    eventually("the load of every store is shown", TIMEOUT, || {
        cluster.rows(&["store"])?.iter().all(busy).then_some(())
    });
    readers.stop().await;
}
