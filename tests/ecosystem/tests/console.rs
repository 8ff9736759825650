//! The web console in a real browser, with a failing store and keys that contain HTML.
//! `make setup-ecosystem` installs Chromium and its driver.

use fantoccini::key::Key;
use fantoccini::{Client, Locator};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use yadkv_client::{Options, RawClient};
use yadkv_test_kit::browser::{Driver, wait_for_text};
use yadkv_test_kit::hot_region::Readers;
use yadkv_test_kit::http;
use yadkv_test_kit::{Cluster, presplit_setting};

/// A key that changes the page title if the console fails to escape it.
const SCRIPT: &str =
    "\"'><script>document.title='taken'</script><img src=x onerror=document.title='taken'>";

/// Saves a screenshot for manual inspection.
async fn screenshot(browser: &Client, name: &str) {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("console-{name}.png"));
    std::fs::write(path, browser.screenshot().await.unwrap()).unwrap();
}

/// Returns the role and name of each node that a screen reader announces.
async fn accessibility_tree(driver: &Driver, browser: &Client) -> Vec<(String, String)> {
    let tree = driver.command(browser, "Accessibility.getFullAXTree", json!({}));
    let tree = tree.await;
    let nodes = tree["nodes"].as_array().unwrap().iter();
    let text = |node: &Value, what: &str| node[what]["value"].as_str().unwrap_or("").to_owned();
    nodes
        .filter(|node| node["ignored"] == false)
        .map(|node| (text(node, "role"), text(node, "name")))
        .collect()
}

async fn turns(browser: &Client) -> u64 {
    let turns = browser.execute("return document.body.dataset.turns", Vec::new());
    turns.await.unwrap().as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_cluster_health_and_escapes_keys() {
    let driver = Driver::start();
    let settings = [
        &presplit_setting(24)[..],
        "schedule.store_disconnect_time=5s",
    ];
    let mut cluster = Cluster::start_on_healthy_disk(&settings);
    let client = yadkv_client::Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    raw.put(format!("{SCRIPT}a"), "one").await.unwrap();
    let split = ["region", "split", &format!("{SCRIPT}b")];
    cluster.ctl(&split);
    let readers = Readers::start(&raw, 8, 2000).await;

    let browser = driver.browser().await;
    let url = format!("http://{}/", cluster.endpoints[0]);
    browser.goto(&url).await.unwrap();
    wait_for_text(&browser, "#state", |text| text == "healthy").await;
    let stores = wait_for_text(&browser, "#stores", |text| text.matches("Up").count() == 3).await;
    assert!(stores.contains("healthy"), "{stores}");
    wait_for_text(&browser, "#total", |text| !text.contains("\n0\nreads")).await;

    // Navigate by keyboard to the region whose boundary contains the script.
    let map = browser.find(Locator::Id("map")).await.unwrap();
    map.send_keys(&Key::Home.to_string()).await.unwrap();
    let mut met = false;
    for _ in 0..64 {
        let place = wait_for_text(&browser, "#place", |text| !text.is_empty()).await;
        met |= place.contains("<script>document.title='taken'</script>");
        if met {
            break;
        }
        map.send_keys(&Key::Right.to_string()).await.unwrap();
    }
    assert!(met, "no region starts at the script key");
    map.send_keys(&Key::Enter.to_string()).await.unwrap();
    let region = wait_for_text(&browser, "#region", |text| text.contains("Placement")).await;
    assert!(
        region.contains("leader") && region.contains("<script>"),
        "{region}"
    );
    assert_eq!(browser.title().await.unwrap(), "yadkv");
    screenshot(&browser, "healthy").await;

    let accessibility_tree = accessibility_tree(&driver, &browser).await;
    let speaking = ["application", "button", "image", "link", "meter", "radio"];
    for (role, name) in &accessibility_tree {
        let named = !speaking.contains(&role.as_str()) || !name.trim().is_empty();
        assert!(
            named,
            "{role:?} has no accessible name: {accessibility_tree:?}"
        );
    }
    for role in speaking
        .iter()
        .chain(&["columnheader", "heading", "status"])
    {
        let found = accessibility_tree.iter().any(|(one, _)| one == role);
        assert!(
            found || *role == "link",
            "there is no {role}: {accessibility_tree:?}"
        );
    }

    // The console loads nothing from other origins.
    let asked =
        "return performance.getEntriesByType('resource').map((one) => new URL(one.name).origin)";
    let asked = browser.execute(asked, Vec::new()).await.unwrap();
    let own = Value::from(url.trim_end_matches('/'));
    assert!(
        asked.as_array().unwrap().iter().all(|one| *one == own),
        "{asked}"
    );

    cluster.stores[2].kill();
    let problem = wait_for_text(&browser, "#troubles", |text| {
        text.contains("is Disconnected")
    })
    .await;
    assert!(problem.contains("runbook"), "{problem}");
    wait_for_text(&browser, "#state", |text| text.contains("problem")).await;
    // A link keeps the focus across refreshes.
    let focus = "document.querySelector('#troubles a').focus()";
    browser.execute(focus, Vec::new()).await.unwrap();
    let seen = turns(&browser).await;
    while turns(&browser).await < seen + 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let focused = "return document.activeElement.textContent";
    let focused = browser.execute(focused, Vec::new()).await.unwrap();
    assert_eq!(focused, "runbook");
    let page = browser.find(Locator::Css("#troubles a")).await.unwrap();
    let page = page.attr("href").await.unwrap().unwrap();
    screenshot(&browser, "problem").await;
    browser.goto(&format!("{url}{page}")).await.unwrap();
    wait_for_text(&browser, "body", |text| text.contains("Mitigation")).await;
    browser.close().await.unwrap();
    readers.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_an_idle_map_requests_watches_backups_and_fronts() {
    let driver = Driver::start();
    let backups = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    cluster.command("ctl keyspace create shop").unwrap();
    let browser = driver.browser().await;
    browser
        .goto(&format!("http://{}/", cluster.endpoints[0]))
        .await
        .unwrap();
    wait_for_text(&browser, "#scale", |text| {
        text.contains("The colour shows size")
    })
    .await;
    wait_for_text(&browser, "#spaces", |text| {
        text.contains("DEFAULT raw") && text.contains("shop txn")
    })
    .await;
    screenshot(&browser, "idle").await;

    let client = yadkv_client::Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let readers = Readers::start(&raw, 8, 2000).await;
    wait_for_text(&browser, "#stores", |text| text.contains(" ms")).await;
    let _watch = raw.watch_prefix(SCRIPT).await.unwrap();
    wait_for_text(&browser, "#watches", |text| text.contains("<script>")).await;
    cluster
        .command(&format!(
            "backup create --local --to {}",
            backups.path().display()
        ))
        .unwrap();
    wait_for_text(&browser, "#jobs", |text| {
        text.contains("backup") && text.contains("STATE")
    })
    .await;

    let fronts = yadkv_test_kit::fronts::Fronts::start(&cluster, 1);
    wait_for_text(&browser, "#fronts", |text| {
        text.contains(&fronts.url(0)) && text.contains("leader")
    })
    .await;

    screenshot(&browser, "busy").await;
    drop(fronts);
    readers.stop().await;

    make_slow_put(&cluster, &raw).await;
    wait_for_text(&browser, "#slow", |text| text.contains("RawPut")).await;
    browser
        .execute("scrollTo(0, document.body.scrollHeight)", Vec::new())
        .await
        .unwrap();
    screenshot(&browser, "activity").await;
    assert_eq!(browser.title().await.unwrap(), "yadkv");
    browser.close().await.unwrap();
}

/// Stops a region's followers during a put. This repeats if the leader has changed just before.
async fn make_slow_put(cluster: &Cluster, raw: &RawClient) {
    for _ in 0..10 {
        let leader = cluster.ctl(&["region", "--key", "slow"])[0]["leader"]["store_id"].clone();
        let places = (0..3).filter(|place| leader != cluster.store_id(*place));
        let followers = Vec::from_iter(places.map(|place| &cluster.stores[place]));
        followers
            .iter()
            .for_each(|store| store.signal(Signal::STOP));
        let resume = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            followers
                .iter()
                .for_each(|store| store.signal(Signal::CONT));
        };
        tokio::join!(raw.put("slow", "1"), resume).0.unwrap();
        if cluster
            .status
            .iter()
            .any(|store| http::page(store, "/activity").unwrap().1.contains("RawPut"))
        {
            return;
        }
    }
    panic!("no store reports a slow put");
}
