//! The Grafana dashboards. Each panel's title is a question, and its description says how to read
//! the answer.

pub mod etcd;
pub mod hot_path;
pub mod overview;
pub mod placement_driver;
pub mod store;
pub mod transactions;

use crate::grafana::Dashboard;

pub const FOLDER: &str = "deploy/grafana/dashboards";
/// The panel limit of a dashboard, which keeps it readable during an incident.
pub const PANELS_MAX: usize = 12;

pub fn all() -> Vec<Dashboard> {
    vec![
        overview::dashboard(),
        store::dashboard(),
        placement_driver::dashboard(),
        hot_path::dashboard(),
        transactions::dashboard(),
        etcd::dashboard(),
    ]
}

/// Builds the query for a histogram's quantile, filtered by `matchers` and grouped by `by`.
fn quantile(quantile: f64, histogram: &str, matchers: &str, by: &str) -> String {
    let by = if by.is_empty() {
        "le".to_owned()
    } else {
        format!("le, {by}")
    };
    format!(
        "histogram_quantile({quantile}, sum by ({by}) (rate({histogram}_bucket{{{matchers}}}[$__rate_interval])))"
    )
}

/// Builds the query for a counter's rate on the selected servers, grouped by `by`.
fn rate(counter: &str, by: &str) -> String {
    format!("sum by ({by}) (rate({counter}{{instance=~\"$instance\"}}[$__rate_interval]))")
}

/// Builds the query for a histogram's mean on each selected server.
fn mean(histogram: &str) -> String {
    let sum = rate(&format!("{histogram}_sum"), "instance");
    let count = rate(&format!("{histogram}_count"), "instance");
    format!("{sum} / {count}")
}

/// Restricts a metric to the selected servers.
fn selected(metric: &str) -> String {
    format!("{metric}{{instance=~\"$instance\"}}")
}
