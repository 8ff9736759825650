//! The console's responsiveness with many regions, and its CPU cost to PD with many browsers. The
//! stores are mocks.

use crate::Measurement;
use fantoccini::Client;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_test_kit::browser::{Driver, wait_for_text};
use yadkv_test_kit::mock_stores::MockCluster;
use yadkv_test_kit::process::cpu_seconds;

const STORES: u64 = 99;
const REGIONS: u64 = 10_000;
const MANY_REGIONS: u64 = 100_000;
const BROWSERS: usize = 10;
const WINDOW: Duration = Duration::from_secs(30);
const SETTLE: Duration = Duration::from_secs(60);
/// The limit on PD's CPU use for all browsers together, in cores.
const CORES_MAX: f64 = 0.02;
/// A longer JavaScript task causes a noticeable delay.
const TASK_MS_MAX: f64 = 50.0;
const OPEN_MS_MAX: f64 = 1000.0;
/// A script that records the longest task on the page's main thread.
const WATCH: &str = "window.longest = 0;
    new PerformanceObserver((list) => {
        for (const task of list.getEntries()) window.longest = Math.max(window.longest, task.duration);
    }).observe({ type: 'longtask' });";
/// A script that selects regions, switches the colouring, and opens and closes details.
const USE: &str = "const map = document.getElementById('map');
    const press = (key) => map.dispatchEvent(new KeyboardEvent('keydown', { key }));
    press('ArrowRight');
    const turn = window.turn = (window.turn ?? 0) + 1;
    if (turn % 50 === 0) document.querySelectorAll('#choice input')[turn / 50 % 4].click();
    if (turn % 70 === 0) press('Enter');
    if (turn % 100 === 0) press('Escape');";

pub(crate) fn measure() -> Vec<Measurement> {
    let driver = Driver::start();
    let runtime = Runtime::new().expect("a runtime");
    let mut results = vec![cost(&driver, &runtime)];
    let fleet = MockCluster::start(STORES, MANY_REGIONS);
    results.extend(runtime.block_on(responsiveness(&driver, &fleet.address)));
    results
}

/// Measures PD's additional CPU use while browsers show the console.
fn cost(driver: &Driver, runtime: &Runtime) -> Measurement {
    let fleet = MockCluster::start(STORES, REGIONS);
    let id = fleet.pd.id().expect("the process is running");
    let cores = || {
        let (started, before) = (Instant::now(), cpu_seconds(id));
        std::thread::sleep(WINDOW);
        (cpu_seconds(id) - before) / started.elapsed().as_secs_f64()
    };
    // Wait until PD has persisted the initial leaders.
    std::thread::sleep(SETTLE);
    let alone = cores();
    let browsers = runtime.block_on(async {
        let mut browsers = Vec::new();
        for _ in 0..BROWSERS {
            let browser = driver.browser().await;
            open(&browser, &fleet.address).await;
            browsers.push(browser);
        }
        browsers
    });
    let looked_at = cores();
    for browser in browsers {
        let _ = runtime.block_on(browser.close());
    }
    Measurement::at_most(
        format!("{REGIONS} regions, {BROWSERS} browsers show the console: PD CPU"),
        CORES_MAX,
        looked_at - alone,
        "of a core",
    )
}

async fn open(browser: &Client, address: &str) {
    let url = format!("http://{address}/");
    browser.goto(&url).await.expect("the page opens");
    wait_for_text(browser, "#total", |text| text.contains("regions")).await;
}

/// Measures the page's load time and its longest stall during use.
async fn responsiveness(driver: &Driver, address: &str) -> Vec<Measurement> {
    let browser = driver.browser().await;
    let started = Instant::now();
    open(&browser, address).await;
    let opened = started.elapsed().as_secs_f64() * 1000.0;
    let run = async |script| browser.execute(script, Vec::new()).await;
    run(WATCH).await.expect("the page answers");
    let started = Instant::now();
    while started.elapsed() < WINDOW {
        run(USE).await.expect("the page answers");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let longest = run("return window.longest").await;
    let longest = longest.ok().as_ref().and_then(Value::as_f64);
    let _ = browser.close().await;
    let of = format!("{MANY_REGIONS} regions in the console");
    vec![
        Measurement::at_most(format!("{of}: load time"), OPEN_MS_MAX, opened, "ms"),
        Measurement::at_most(
            format!("{of}: longest input delay"),
            TASK_MS_MAX,
            longest.expect("the observer is installed"),
            "ms",
        ),
    ]
}
