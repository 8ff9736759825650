//! Tests that every panel and rule has a valid query.

use yadkv_monitoring::catalogue::descriptions;
use yadkv_monitoring::expression::{Known, QueryError, without_variables};
use yadkv_monitoring::{dashboards, rules};

/// Returns the location and text of every query.
fn queries() -> Vec<(String, String)> {
    let mut all = Vec::new();
    for dashboard in dashboards::all() {
        for panel in &dashboard.panels {
            for query in &panel.targets {
                let place = format!("{}: {}", dashboard.uid, panel.title);
                all.push((place, without_variables(&query.expr, "1m")));
            }
        }
    }
    for alert in rules::groups().iter().flat_map(|group| &group.alerts) {
        all.push((alert.full_name(), alert.expr.into()));
    }
    all
}

#[test]
fn every_query_uses_existing_metrics() {
    let known = Known::new(&descriptions().unwrap());
    for (place, query) in queries() {
        assert_eq!(known.validate(&query), Ok(()), "{place}");
    }
}

#[test]
fn a_renamed_metric_is_detected() {
    let mut descriptions = descriptions().unwrap();
    let renamed =
        |one: &&mut yadkv_metrics::Description| one.name == "yadkv_store_raft_log_sync_seconds";
    let one = descriptions.iter_mut().find(renamed).unwrap();
    one.name = "yadkv_store_log_sync_seconds".into();
    let known = Known::new(&descriptions);
    let found: Vec<_> = queries()
        .into_iter()
        .filter_map(|(place, query)| Some((place, known.validate(&query).err()?)))
        .collect();
    let places = [
        "yadkv-store: Is the disk slow?",
        "yadkv-hot-path: Which step",
        "YadkvSlowDisk",
    ];
    for place in places {
        let mut found = found.iter();
        let found = found.find(|(other, _)| other.starts_with(place));
        let Some((_, QueryError::Metric { name, .. })) = found else {
            panic!("{place}: {found:?}");
        };
        assert!(
            name.starts_with("yadkv_store_raft_log_sync_seconds"),
            "{name}"
        );
    }
}
