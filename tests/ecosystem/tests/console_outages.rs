//! The web console in a real browser: it finds a key, shows real rates, and tells the truth during outages.

use fantoccini::{Client as Browser, Locator};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use yadkv_client::{Client, Options};
use yadkv_test_kit::browser::{Driver, wait_for_text};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{Cluster, doctor, http, presplit_setting};

async fn run(browser: &Browser, script: &str) -> Value {
    browser.execute(script, Vec::new()).await.unwrap()
}

async fn open(driver: &Driver, address: &str) -> Browser {
    let browser = driver.browser().await;
    browser.goto(&format!("http://{address}/")).await.unwrap();
    wait_for_text(&browser, "#state", |text| text == "healthy").await;
    browser
}

async fn search(browser: &Browser, keyspace: &str, kind: &str, key: &str) {
    for (name, text) in [("keyspace", keyspace), ("key", key)] {
        let field = browser
            .find(Locator::Css(&format!("#find [name={name}]")))
            .await
            .unwrap();
        field.clear().await.unwrap();
        field.send_keys(text).await.unwrap();
    }
    let kinds = browser.find(Locator::Css("#find select")).await.unwrap();
    kinds.select_by_value(kind).await.unwrap();
    browser
        .find(Locator::Css("#find button"))
        .await
        .unwrap()
        .click()
        .await
        .unwrap();
}

/// Returns the region of the key that these arguments of `ctl region` name.
fn region(cluster: &Cluster, arguments: &str) -> Value {
    cluster
        .ctl(&Vec::from_iter(
            ["region"].into_iter().chain(arguments.split(' ')),
        ))
        .remove(0)
}

/// Follows every link of the page, and those of the runbooks that it reaches. Returns the number of pages.
async fn follow_links(browser: &Browser, address: &str) -> usize {
    let links = run(
        browser,
        "return [...document.links].map((link) => link.pathname)",
    )
    .await;
    let mut pending = Vec::from_iter(
        links
            .as_array()
            .unwrap()
            .iter()
            .map(|link| link.as_str().unwrap().to_owned()),
    );
    let mut seen = BTreeSet::from(["/".to_owned()]);
    while let Some(path) = pending.pop() {
        if !seen.insert(path.clone()) {
            continue;
        }
        let (code, page) = http::page(address, &path).unwrap();
        assert!(
            code == 200 && page.contains("<h2>Mitigation</h2>"),
            "{path}: {code}"
        );
        for link in page.split("<a href=\"").skip(1) {
            pending.push(format!(
                "/handbook/{}",
                link.split(['"', '#']).next().unwrap()
            ));
        }
    }
    seen.len() - 1
}

#[tokio::test(flavor = "multi_thread")]
async fn console_finds_a_key_and_shows_its_real_load() {
    let driver = Driver::start();
    let cluster = Cluster::start_on_healthy_disk(&[&presplit_setting(8)]);
    cluster.command("ctl keyspace create shop").unwrap();
    let long = "m".repeat(2000);
    cluster
        .command(&format!("ctl region split {long}"))
        .unwrap();
    let browser = open(&driver, &cluster.endpoints[0]).await;
    browser.set_window_size(390, 800).await.unwrap();
    wait_for_text(&browser, "#keyspaces", |text| text.contains("shop enabled")).await;

    let searches = [
        (
            "shop",
            "txn",
            "order/7",
            "--keyspace shop --txn --key order/7",
        ),
        ("", "raw", "\\xf0", "--key \\xf0"),
        ("DEFAULT", "raw", "n", "--key n"),
    ];
    for (keyspace, kind, key, arguments) in searches {
        let title = format!("Region {},", region(&cluster, arguments)["id"]);
        search(&browser, keyspace, kind, key).await;
        wait_for_text(&browser, "#region", |text| text.starts_with(&title)).await;
    }
    wait_for_text(&browser, "#region", |text| {
        text.contains("raw DEFAULT: mmmm")
    })
    .await;
    wait_for("the region is marked, and in view", async || {
        let script =
            "const box = document.querySelector('#marks .selected')?.getBoundingClientRect();
            return box?.top >= 0 && box?.bottom <= innerHeight";
        (run(&browser, script).await == true).then_some(())
    })
    .await;
    let overflow =
        "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
    assert_eq!(run(&browser, overflow).await, 0);
    search(&browser, "nowhere", "raw", "a").await;
    wait_for_text(&browser, "#found", |text| text.contains("nowhere")).await;
    search(&browser, "", "raw", "\\q").await;
    wait_for_text(&browser, "#found", |text| text.contains("bad escape")).await;

    browser.set_window_size(1280, 800).await.unwrap();
    let raw = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap()
        .raw();
    let writer = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        loop {
            ticks.tick().await;
            let raw = raw.clone();
            tokio::spawn(async move { raw.put("hot", "1").await });
        }
    });
    let hot = region(&cluster, "--key hot")["id"].to_string();
    wait_for_text(&browser, "#hot-regions tbody tr", |text| {
        let cells = Vec::from_iter(text.split_whitespace());
        matches!(cells[..], [id, "0", writes, ..] if id == hot && writes.parse().is_ok_and(|rate| (85..=115).contains(&rate)))
    })
    .await;
    wait_for_text(&browser, "#hot-keys", |text| {
        text.contains("raw DEFAULT: hot")
    })
    .await;
    writer.abort();
    browser
        .find(Locator::Css("#hot-keys a"))
        .await
        .unwrap()
        .click()
        .await
        .unwrap();
    wait_for_text(&browser, "#region", |text| {
        text.starts_with(&format!("Region {hot},"))
    })
    .await;
    wait_for_text(&browser, "#hot-regions", |text| {
        text.starts_with("No region")
    })
    .await;
    browser.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_dead_stores_a_dead_member_and_a_silent_pd() {
    let driver = Driver::start();
    let mut cluster = Cluster::start_on_healthy_disk(&[
        &presplit_setting(64),
        "schedule.store_disconnect_time=5s",
    ]);
    cluster.add_store();
    let ids = Vec::from_iter((0..4).map(|place| cluster.store_id(place)));
    wait_for("the fourth store has replicas", async || {
        let regions = cluster.ctl(&["region", "--store", &ids[3].to_string()]);
        (regions.len() >= 4).then_some(())
    })
    .await;
    let address = cluster.endpoints[0].clone();
    let browser = open(&driver, &address).await;

    let member = doctor::member(&cluster, 2);
    cluster.pds[2].kill();
    wait_for_text(&browser, "#troubles", |text| {
        text.contains(&format!("{member} cannot be asked"))
    })
    .await;
    wait_for_text(&browser, "#members", |text| {
        text.matches("healthy").count() == 2 && text.contains("1 problem")
    })
    .await;

    // An open region shows its new leader.
    search(&browser, "", "raw", "k").await;
    let led_by = |text: &str| {
        text.lines()
            .next()?
            .split_once("led by store ")?
            .1
            .parse::<u64>()
            .ok()
    };
    let old =
        led_by(&wait_for_text(&browser, "#region", |text| led_by(text).is_some()).await).unwrap();
    let first = ids.iter().position(|id| *id == old).unwrap();
    cluster.stores[first].kill();
    wait_for_text(&browser, "#region", |text| {
        led_by(text).is_some_and(|new| new != old)
            && !text.contains(&format!("store {old} Voter leader"))
    })
    .await;

    let second = usize::from(first == 0);
    cluster.stores[second].kill();
    let unavailable = wait_for("PD has given up both stores", async || {
        let summary = cluster.rows(&["cluster"])?.pop()?;
        let count = summary["no_leader_regions"]
            .as_u64()
            .filter(|count| *count > 0)?;
        let shown = browser
            .find(Locator::Id("troubles"))
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        let agrees = shown.contains(&format!(" {count} regions have no leader"));
        (summary["stores"]["Disconnected"] == 2 && agrees).then_some(count)
    })
    .await;
    println!("{unavailable} regions are unavailable");
    wait_for_text(&browser, "#total", |text| {
        text.contains("unavailable regions")
    })
    .await;
    wait_for_text(&browser, "#stores", |text| {
        text.matches("Disconnected").count() == 2
    })
    .await;
    let rows = "return [...document.querySelectorAll('#stores tbody tr')].map((row) => [...row.cells].map((cell) => cell.textContent))";
    let rows = run(&browser, rows).await;
    for dead in [first, second].map(|place| ids[place].to_string()) {
        let row = rows
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row[0] == dead)
            .unwrap();
        assert!(
            row[2].as_str().unwrap().contains("problem") && row[7] == "0",
            "{row}"
        );
    }
    assert!(follow_links(&browser, &address).await >= 3);

    cluster.pds[0].signal(Signal::STOP);
    wait_for_text(&browser, "#state", |text| text == "PD does not respond").await;
    wait_for_text(&browser, "#age", |text| {
        text.starts_with("The grey figures are from")
    })
    .await;
    cluster.pds[0].signal(Signal::CONT);
    cluster.pds[1].kill();
    wait_for_text(&browser, "#troubles", |text| {
        text.contains("PD has no leader")
    })
    .await;
    browser.close().await.unwrap();
}
