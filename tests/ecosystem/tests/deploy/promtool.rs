//! Checks the Prometheus configuration and runs the rules' unit tests with `promtool`.

use crate::deploy::files::{output_text, run};
use serde_json::Value;
use std::collections::BTreeMap;
use yadkv_monitoring::{root, rules};

const TESTS: &str = "deploy/prometheus/rules_test.yml";

/// Runs `promtool`, and returns its success and output.
fn promtool(arguments: &[&str]) -> (bool, String) {
    let output = run("promtool", arguments);
    (output.status.success(), output_text(&output))
}

#[test]
fn rules_and_configuration_are_sound() {
    let (is_ok, output) = promtool(&["check", "rules", rules::PATH]);
    let count: usize = rules::groups().iter().map(|group| group.alerts.len()).sum();
    assert!(
        is_ok && output.contains(&format!("{count} rules found")),
        "{output}"
    );
    let (is_ok, output) = promtool(&["check", "config", "deploy/prometheus/prometheus.yml"]);
    assert!(is_ok && output.contains("1 rule files found"), "{output}");
}

#[test]
fn alerts_fire_when_they_should() {
    let (is_ok, output) = promtool(&["test", "rules", TESTS]);
    assert!(is_ok, "{output}");
}

/// `promtool` would also pass if an alert had no test.
#[test]
fn every_alert_is_seen_to_fire_and_not_to_fire() {
    let text = std::fs::read_to_string(root().join(TESTS)).unwrap();
    let tests: Value = serde_saphyr::from_str(&text).unwrap();
    let mut seen: BTreeMap<String, [bool; 2]> = BTreeMap::new();
    let cases = tests["tests"].as_array().unwrap().iter();
    for check in cases.flat_map(|case| case["promql_expr_test"].as_array().unwrap()) {
        let expr = check["expr"].as_str().unwrap();
        let name = expr.split('"').nth(1).unwrap().to_owned();
        let fires = !check["exp_samples"].as_array().unwrap().is_empty();
        seen.entry(name).or_default()[usize::from(fires)] = true;
    }
    for alert in rules::groups().iter().flat_map(|group| &group.alerts) {
        let name = alert.full_name();
        assert_eq!(
            seen.remove(&name),
            Some([true, true]),
            "{name}: not firing, firing"
        );
    }
    assert!(seen.is_empty(), "tests of alerts that are gone: {seen:?}");
}
