//! Tests of the Helm chart.
//!
//! The values file, its schema and the templates must name the same values. The plain manifests are
//! the chart with its default values, without [`OWN_LABELS`] and the annotations of its hooks.

use crate::deploy::files::{below, documents, one_yaml, output_text, root, run, text, version};
use crate::deploy::manifests::{FOLDER, fit};
use crate::deploy::settings;
use serde_json::Value;
use std::collections::BTreeSet;
use yadkv_test_kit::outcome;

const CHART: &str = "deploy/helm/yadkv";
/// The labels that only the chart adds.
const OWN_LABELS: &[&str] = &[
    "helm.sh/chart",
    "app.kubernetes.io/managed-by",
    "app.kubernetes.io/version",
];
/// Values that the templates copy without naming their fields.
const OPAQUE: &[&str] = &[
    "settings",
    "extraArgs",
    "extraVolumes",
    "extraVolumeMounts",
    "resources",
    "nodeSelector",
    "tolerations",
    "podAnnotations",
    "imagePullSecrets",
];

fn values() -> Value {
    one_yaml(&format!("{CHART}/values.yaml"))
}

/// Collects the dotted paths of all values.
fn places(value: &Value, place: &str, found: &mut BTreeSet<String>) {
    let last = place.rsplit('.').next().unwrap_or_default();
    match value {
        Value::Object(fields) if !OPAQUE.contains(&last) => {
            for (key, value) in fields {
                let place = format!("{place}.{key}");
                places(value, place.trim_start_matches('.'), found);
            }
        }
        _ => drop(found.insert(place.into())),
    }
}

/// Returns the value paths that templates use. A helper's `.values` counts for every kind of server.
fn named(templates: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let ends = |c: char| !(c.is_ascii_alphanumeric() || c == '.');
    for (mark, parts) in [
        (".Values.", &[""][..]),
        (".values.", &["pd.", "store.", "etcd."]),
    ] {
        for rest in templates.split(mark).skip(1) {
            let place = rest.split(ends).next().unwrap_or_default();
            found.extend(parts.iter().map(|part| format!("{part}{place}")));
        }
    }
    // These are passed to helpers as a whole, and fronts have no volumes.
    found.retain(|place| {
        !["pd", "store", "etcd", "networkPolicy"].contains(&place.as_str())
            && !place.starts_with("etcd.storage.")
    });
    found
}

/// Collects the differences between the schema and the values file.
fn schema_complaints(schema: &Value, value: &Value, place: &str, found: &mut Vec<String>) {
    let kind = match value {
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Number(_) => "integer",
        Value::Bool(_) => "boolean",
        Value::Null => "null",
    };
    if schema["type"] != kind {
        found.push(format!("{place}: {kind} is not {}", schema["type"]));
    }
    let (Some(fields), Some(known)) = (value.as_object(), schema["properties"].as_object()) else {
        return;
    };
    if schema["additionalProperties"] != false {
        found.push(format!("{place}: takes any name"));
    }
    for (key, value) in fields {
        match known.get(key) {
            Some(schema) => schema_complaints(schema, value, &format!("{place}.{key}"), found),
            None => found.push(format!("{place}.{key}: not in the schema")),
        }
    }
    let others = known.keys().filter(|key| !fields.contains_key(*key));
    for other in others.filter(|key| *key != "global") {
        found.push(format!("{place}.{other}: not in values.yaml"));
    }
}

fn schema() -> Value {
    serde_json::from_str(&text(&format!("{CHART}/values.schema.json"))).unwrap()
}

#[test]
fn the_schema_has_just_the_values() {
    let mut found = Vec::new();
    schema_complaints(&schema(), &values(), "", &mut found);
    assert_eq!(found, [""; 0]);
    let mut values = values();
    values["pd"]["replica"] = Value::from(3);
    values["store"]["minReadySeconds"] = Value::from("5");
    values["store"]["storage"].as_object_mut().unwrap().clear();
    schema_complaints(&schema(), &values, "", &mut found);
    assert_eq!(found.len(), 4, "{found:?}");
}

#[test]
fn templates_name_just_the_values() {
    let files = below(&format!("{CHART}/templates"));
    let templates: String = files.iter().map(|path| text(path)).collect();
    let mut there = BTreeSet::new();
    places(&values(), "", &mut there);
    assert_eq!(named(&templates), there);
    let typed = templates.replace("antiAffinity", "antiAfinity");
    assert_ne!(named(&typed), there);
}

#[test]
fn the_chart_is_of_this_version() {
    let chart = one_yaml(&format!("{CHART}/Chart.yaml"));
    assert_eq!(chart["version"], version());
    assert_eq!(chart["appVersion"], version());
}

/// Renders the chart, and returns its YAML or Helm's error.
pub(crate) fn template(arguments: &[&str]) -> Result<String, String> {
    // The Kubernetes version must not depend on the Helm build.
    let first = [
        "template",
        "yadkv",
        CHART,
        "--namespace=yadkv",
        "--kube-version=1.33.0",
    ];
    outcome(&run("helm", &[&first, arguments].concat()))
}

fn rendered(arguments: &[&str]) -> Result<Vec<Value>, String> {
    template(arguments).map(|text| documents(CHART, &text))
}

/// Renders one template as a plain manifest.
fn plain_manifest(file: &str) -> String {
    let rendered = template(&["--show-only", &format!("templates/{file}")]).unwrap();
    let is_helms_own = |line: &str| {
        let key = line.trim_start().split(':').next().unwrap_or_default();
        let is_of_hook = key.starts_with("helm.sh/hook") || line == "  annotations:";
        key == "# Source" || is_of_hook || OWN_LABELS.contains(&key)
    };
    let mut manifest = format!("# Generated from {CHART}; see deploy/README.md.\n");
    for line in rendered.lines() {
        if !line.trim().is_empty() && !is_helms_own(line) {
            manifest.push_str(line);
            manifest.push('\n');
        }
    }
    manifest
}

#[test]
fn the_plain_manifests_are_generated_from_the_chart() {
    for file in [
        "certificates.yaml",
        "network-policy.yaml",
        "pd.yaml",
        "store.yaml",
    ] {
        let path = format!("{FOLDER}/{file}");
        let manifest = plain_manifest(file);
        if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
            std::fs::write(root().join(&path), &manifest).unwrap();
        }
        assert!(
            text(&path) == manifest,
            "{path} differs from the chart: run this test with UPDATE_GOLDENFILES=1"
        );
    }
    let output = run("helm", &["lint", "--strict", CHART]);
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Returns the pods' templates, without the order of their variables.
fn pod_templates(objects: &[Value]) -> Vec<Value> {
    let mut templates = Vec::from_iter(
        objects
            .iter()
            .filter_map(|one| one.pointer("/spec/template").cloned()),
    );
    for template in &mut templates {
        for list in ["initContainers", "containers"] {
            for container in template["spec"][list].as_array_mut().unwrap() {
                container["env"]
                    .as_array_mut()
                    .unwrap()
                    .sort_by_key(|variable| variable["name"].to_string());
            }
        }
    }
    templates
}

#[test]
fn the_insecure_overlay_has_the_pods_of_the_insecure_chart() {
    let overlay = outcome(&run(
        "kubectl",
        &["kustomize", "deploy/kubernetes-insecure"],
    ));
    let overlay = documents("the overlay", &overlay.unwrap());
    // The manifests lack the blank lines of the chart's scripts.
    let chart = template(&["--set", "insecure=true"]).unwrap();
    let lines = Vec::from_iter(chart.lines().filter(|line| !line.trim().is_empty()));
    let chart = documents(CHART, &lines.join("\n"));
    assert_eq!(pod_templates(&overlay), pod_templates(&chart));
    assert_eq!(
        overlay.len(),
        chart.len() + 1,
        "only the namespace is added"
    );
}

#[test]
fn the_network_policy_admits_every_namespace_to_the_ports_of_the_services() {
    let objects = rendered(&["--set", "etcd.replicas=2"]).unwrap();
    let policy = objects
        .iter()
        .find(|one| one["kind"] == "NetworkPolicy")
        .unwrap();
    let ports_of = |spec: &Value| {
        Vec::from_iter(
            spec["ports"]
                .as_array()
                .unwrap()
                .iter()
                .map(|one| one["port"].as_u64()),
        )
    };
    let rules = policy["spec"]["ingress"].as_array().unwrap().iter();
    let open =
        rules.filter(|rule| rule["from"] == serde_json::json!([{ "namespaceSelector": {} }]));
    let services = objects.iter().filter(|one| one["kind"] == "Service");
    assert_eq!(
        BTreeSet::from_iter(open.flat_map(ports_of)),
        BTreeSet::from_iter(services.flat_map(|one| ports_of(&one["spec"])))
    );
}

/// A missing part of the TLS set-up would otherwise show only in a running pod.
#[test]
fn a_secret_turns_certificates_on_everywhere() {
    let objects = rendered(&["--set", "tls.secret=certificates,tls.nodeNames={node}"]).unwrap();
    let sets: Vec<_> = objects
        .iter()
        .filter(|object| object["kind"] == "StatefulSet")
        .collect();
    assert_eq!(sets.len(), 2);
    for set in sets {
        let template = &set["spec"]["template"];
        let annotations = &template["metadata"]["annotations"];
        assert_eq!(annotations["prometheus.io/scheme"], "https");
        let pod = &template["spec"];
        let volume = &pod["volumes"][0];
        assert_eq!(volume["secret"]["secretName"], "certificates", "{pod}");
        let container = &pod["containers"][0];
        let mounts = container["volumeMounts"].as_array().unwrap();
        let mount = mounts.iter().find(|mount| mount["name"] == volume["name"]);
        let place = mount.unwrap()["mountPath"].as_str().unwrap();
        let arguments: Vec<_> = container["args"].as_array().unwrap().iter().collect();
        for (flag, file) in [("ca", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")] {
            let wanted = Value::from(format!("--tls-{flag}={place}/{file}"));
            assert!(arguments.contains(&&wanted), "{wanted}: {arguments:?}");
            let variable = Value::from(format!("YADKV_TLS_{}", flag.to_uppercase()));
            let environment = container["env"].as_array().unwrap();
            let found = environment.iter().find(|one| one["name"] == variable);
            assert_eq!(found.unwrap()["value"], format!("{place}/{file}"));
        }
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert_eq!(container[probe]["httpGet"]["scheme"], "HTTPS", "{probe}");
        }
    }
}

/// Sets of values that reach the optional parts of the templates.
pub(crate) const OTHER_VALUES: [&[&str]; 11] = [
    &["--set", "etcd.replicas=2,etcd.keyspace=shop"],
    &[
        "--set",
        "etcd.replicas=2,etcd.tls.secret=front,etcd.tls.name=front",
    ],
    &["--set", "tls.secret=certificates,tls.nodeNames={node}"],
    &[
        "--set",
        "insecure=true,etcd.replicas=2,networkPolicy.enabled=false",
    ],
    &["--set", "insecure=true,tls.transition=dial-plain"],
    &[
        "--set",
        "antiAffinity=preferred,pd.replicas=1,store.replicas=1",
    ],
    &["--set", "pd.replicas=5", "--set", "image.tag=1.2.3"],
    &["--set", "pd.join=true,store.locationLabels=false"],
    &[
        "--set-json",
        "store.extraVolumes=[{\"name\":\"tmp\",\"emptyDir\":{}}]",
        "--set-json",
        "store.extraVolumeMounts=[{\"name\":\"tmp\",\"mountPath\":\"/tmp\"}]",
    ],
    &[
        "--set",
        "pd.settings.schedule\\.interval=2s",
        "--set",
        "store.storage.className=fast",
    ],
    &[
        "--set-json",
        "store.extraVolumes=[{\"name\":\"tls\",\"secret\":{\"secretName\":\"tls\"}}]",
        "--set-json",
        "store.extraVolumeMounts=[{\"name\":\"tls\",\"mountPath\":\"/tls\"}]",
        "--set-json",
        "store.podAnnotations={\"note\":\"1\"}",
        "--set-json",
        "imagePullSecrets=[{\"name\":\"pull\"}]",
        "--set-json",
        "pd.tolerations=[{\"key\":\"db\",\"operator\":\"Exists\"}]",
        "--set-json",
        "pd.nodeSelector={\"disk\":\"fast\"}",
        "--set-json",
        "store.extraArgs=[\"--set=store.workers=2\"]",
    ],
];

#[test]
fn the_chart_takes_other_values() {
    for arguments in OTHER_VALUES {
        let objects = rendered(arguments).unwrap();
        assert_eq!(fit(&objects), [""; 0], "{arguments:?}");
        for start in settings::starts(&objects) {
            assert_eq!(settings::complaints(&start), [""; 0], "{arguments:?}");
        }
    }
    for wrong in [
        "tls.secert=a",
        "tls.secret=without-node-names",
        "tls.transition=dial-tls",
        "insecure=true,tls.nodeNames={node}",
        "insecure=true,tls.transition=dial-tls,tls.nodeNames={node}",
        "pd.replicas=2",
        "pd.replica=3",
        "antiAffinity=no",
        "store.settings.memory=1GiB",
    ] {
        let refused = rendered(&["--set", wrong]);
        assert!(refused.is_err(), "{wrong}");
    }
}

/// `helm upgrade --reuse-values` from such a chart lacks these values.
#[test]
fn values_from_a_chart_before_0_5_are_refused_with_the_upgrade_step() {
    for missing in ["networkPolicy=null", "tls.admin=null"] {
        let error = template(&["--set", missing]).unwrap_err();
        assert!(error.contains("--reset-then-reuse-values"), "{error}");
    }
}

#[test]
fn node_names_and_the_transition_reach_every_server() {
    for (value, flag) in [
        (
            "tls.nodeNames={yadkv-node,old-*}",
            r#"--set=tls.node_names=["yadkv-node","old-*"]"#,
        ),
        (
            "insecure=true,tls.transition=dial-plain",
            "--set=tls.transition=dial-plain",
        ),
    ] {
        let objects = rendered(&["--set", "tls.secret=certificates", "--set", value]).unwrap();
        let servers = objects
            .iter()
            .filter_map(|one| one["spec"]["template"]["spec"]["containers"][0]["args"].as_array());
        assert_eq!(
            servers
                .filter(|arguments| arguments.contains(&flag.into()))
                .count(),
            2
        );
    }
}

/// PD would refuse a store with a label that is not among its levels.
#[test]
fn stores_get_only_the_location_labels_that_are_wanted() {
    for (values, expected) in [
        ("antiAffinity=required", &["NODE_ZONE"][..]),
        ("antiAffinity=preferred", &["NODE_ZONE", "NODE_NAME"]),
        ("antiAffinity=preferred,store.locationLabels=false", &[]),
        (
            r#"antiAffinity=preferred,pd.settings.schedule\.levels=["subzone"\,"host"]"#,
            &["NODE_NAME"],
        ),
    ] {
        let manifests = template(&["--set", values]).unwrap();
        let mut found = vec!["NODE_ZONE", "NODE_NAME"];
        found.retain(|variable| manifests.contains(&format!("- name: {variable}")));
        assert_eq!(found, expected, "{values}");
    }
}

/// A front with the servers' certificate could do everything in the cluster.
#[test]
fn fronts_can_have_a_certificate_that_the_other_servers_do_not_take_for_a_node() {
    let values = "tls.secret=nodes,tls.nodeNames={node},etcd.replicas=2,etcd.tls.secret=fronts";
    assert!(
        rendered(&["--set", values])
            .unwrap_err()
            .contains("etcd.tls.name")
    );
    let objects = rendered(&["--set", values, "--set", "etcd.tls.name=front"]).unwrap();
    for (name, secret, names) in [
        ("yadkv-etcd", "fronts", r#"["node","front"]"#),
        ("yadkv-store", "nodes", r#"["node"]"#),
        ("yadkv-pd", "nodes", r#"["node"]"#),
    ] {
        let is_wanted =
            |one: &&Value| one["kind"] == "StatefulSet" && one["metadata"]["name"] == name;
        let pod = &objects.iter().find(is_wanted).unwrap()["spec"]["template"]["spec"];
        assert_eq!(pod["volumes"][0]["secret"]["secretName"], secret);
        let flag = Value::from(format!("--set=tls.node_names={names}"));
        assert!(
            pod["containers"][0]["args"]
                .as_array()
                .unwrap()
                .contains(&flag),
            "{pod}"
        );
    }
}

#[test]
fn the_fronts_keep_their_policy_for_client_certificates_and_can_be_probed() {
    for (policy, action) in [("none", "httpGet"), ("required", "exec")] {
        let values = format!(r"etcd.replicas=1,etcd.settings.tls\.client_auth={policy}");
        let objects = rendered(&["--set", &values]).unwrap();
        let is_front =
            |one: &&Value| one["kind"] == "StatefulSet" && one["metadata"]["name"] == "yadkv-etcd";
        let front =
            &objects.iter().find(is_front).unwrap()["spec"]["template"]["spec"]["containers"][0];
        let flag = Value::from(format!("--set=tls.client_auth={policy}"));
        assert_eq!(front["args"].as_array().unwrap().last(), Some(&flag));
        assert!(front["readinessProbe"][action].is_object(), "{front}");
    }
}

#[test]
fn a_name_that_is_too_long_for_the_pods_is_refused() {
    let template = |length: usize| {
        let name = "n".repeat(length);
        outcome(&run(
            "helm",
            &["template", &name, CHART, "--kube-version=1.33.0"],
        ))
    };
    assert!(template(40).is_ok());
    assert!(template(41).unwrap_err().contains("at most 40 characters"));
}
