//! A real Prometheus scrapes a cluster. Every dashboard and alert query must find its series, and
//! every documented metric must be exported.

use crate::support::prometheus::Prometheus;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use yadkv_client::metrics::{ClientMetrics, Registry};
use yadkv_client::raw::ScanOptions;
use yadkv_client::{Client, Options};
use yadkv_metrics::MetricRegistry;
use yadkv_monitoring::expression::{selectors, without_variables};
use yadkv_monitoring::rules::{self, Alert};
use yadkv_monitoring::{catalogue, dashboards, root};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::http::page;
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The window for the dashboards' rates: ten scrapes.
const RATE_INTERVAL: &str = "10s";

/// The panels that have no data in a healthy cluster, each with the reason.
const EMPTY: [(&str, &str); 1] = [("Which alerts fire?", "none does")];

/// An application's metrics endpoint, served until this value is dropped.
struct MetricsEndpoint {
    address: String,
    serving: JoinHandle<()>,
}

impl MetricsEndpoint {
    async fn serve(registry: Registry) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let meters = MetricRegistry::within("application", registry);
        let serving = tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                // Every request gets the same response.
                let _ = stream.read(&mut [0; 4096]).await;
                let text = meters.text().unwrap();
                let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\n\r\n";
                let _ = stream.write_all(format!("{head}{text}").as_bytes()).await;
            }
        });
        Self { address, serving }
    }
}

impl Drop for MetricsEndpoint {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn spread(writer: u64, number: u64) -> String {
    let first = (writer * 31 + number * 7) as u8 as char;
    format!("{first}-{writer}-{number}")
}

fn alerts() -> Vec<Alert> {
    let groups = rules::groups().into_iter();
    groups.flat_map(|group| group.alerts).collect()
}

/// Checks that every dashboard query succeeds and, except for [`EMPTY`], returns data.
fn check_dashboards(prometheus: &Prometheus) {
    let mut unknown: BTreeSet<&str> = EMPTY.iter().map(|(title, _)| *title).collect();
    for dashboard in dashboards::all() {
        for panel in &dashboard.panels {
            let stays_empty = unknown.remove(panel.title);
            for query in &panel.targets {
                let query = without_variables(&query.expr, RATE_INTERVAL);
                let place = format!("{}: {}: {query}", dashboard.uid, panel.title);
                if stays_empty {
                    let found = prometheus.query(&query).unwrap();
                    assert!(found.is_empty(), "{place}: {found:?}");
                    continue;
                }
                eventually(&place, TIMEOUT, || {
                    let found = prometheus.query(&query).unwrap();
                    (!found.is_empty()).then_some(())
                });
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "no panels have these titles: {unknown:?}"
    );
}

/// Checks that every alert rule evaluates, none fires, and every selector matches a series.
fn check_rules(prometheus: &Prometheus) {
    let evaluated = prometheus.rules().unwrap();
    assert_eq!(evaluated.len(), alerts().len());
    eventually("every rule is evaluated", TIMEOUT, || {
        let mut evaluated = prometheus.rules().unwrap().into_iter();
        evaluated.all(|rule| rule["health"] == "ok").then_some(())
    });
    for rule in prometheus.rules().unwrap() {
        assert_ne!(rule["state"], "firing", "{rule}");
    }
    for alert in alerts() {
        prometheus.query(alert.expr).unwrap();
        for selector in selectors(alert.expr).unwrap() {
            let found = prometheus.query(&selector).unwrap();
            assert!(
                !found.is_empty(),
                "{}: no series matches {selector}",
                alert.name
            );
        }
    }
}

/// Checks that a server or the SDK exports every documented metric.
fn check_exported_metrics(cluster: &Cluster, front: &str, clients: &MetricsEndpoint) {
    let pds = cluster.pds.iter().map(|pd| pd.address());
    let mut text = String::new();
    for address in pds.chain(cluster.status.iter().map(String::as_str)) {
        // Two of the three stores are down by now.
        if let Ok((200, more)) = page(address, "/metrics") {
            text += &more;
        }
    }
    text += &page(front, "/metrics").unwrap().1;
    text += &page(&clients.address, "/metrics").unwrap().1;
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let names: BTreeSet<_> = types.filter_map(|line| line.split(' ').next()).collect();
    for one in catalogue::descriptions().unwrap() {
        assert!(
            names.contains(one.name.as_str()),
            "{} is not exported",
            one.name
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_and_alert_queries_find_their_series() {
    let quick = [
        "schedule.store_disconnect_time=3s",
        "store.heartbeat_interval=500ms",
    ];
    let mut cluster = Cluster::start(&[&presplit_setting(4), quick[0], quick[1]]);
    let registry = Registry::new();
    let observer = Arc::new(ClientMetrics::new(registry.clone()).unwrap());
    let options = |timeout| Options {
        observer: Some(observer.clone()),
        timeout,
        ..Options::default()
    };
    let clients = MetricsEndpoint::serve(registry).await;
    let rules = root().join(rules::PATH);
    let fronts = Fronts::start(&cluster, 1);
    fronts.revision(0).unwrap();
    let front = fronts.processes[0].address();
    let prometheus = Prometheus::start(&cluster, front, &clients.address, &rules);
    let client = Client::connect(cluster.endpoints.clone(), options(Duration::from_secs(20)));
    let client = client.await.unwrap();
    let raw = client.raw();
    let load = Load::start(&raw, 8, spread);
    load.wait_for_progress(200, "while Prometheus scrapes");
    client.timestamp().await.unwrap();
    raw.scan_all("", "", ScanOptions::default()).await.unwrap();
    check_dashboards(&prometheus);
    check_rules(&prometheus);
    load.stop().await;

    cluster.stores[0].kill();
    cluster.stores[1].kill();
    let hasty = Client::connect(cluster.endpoints.clone(), options(Duration::from_secs(2)));
    let failed = hasty.await.unwrap().raw().put("a", "1").await;
    assert!(failed.is_err(), "two stores of three are gone");
    for name in [
        "TargetDown",
        "StoreDown",
        "RegionsWithoutLeader",
        "FrontWithoutLeader",
    ] {
        let alert = alerts()
            .into_iter()
            .find(|alert| alert.name == name)
            .unwrap();
        eventually(&format!("{name} detects the outage"), TIMEOUT, || {
            let found = prometheus.query(alert.expr).unwrap();
            (!found.is_empty()).then_some(())
        });
    }
    check_exported_metrics(&cluster, front, &clients);
}
