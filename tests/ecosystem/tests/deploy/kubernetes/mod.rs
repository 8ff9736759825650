//! Applies the manifests and the chart to a real control plane, and runs the pods that it creates as local processes.

mod kubelet;
mod pod;
mod procedures;

use crate::deploy::helm::{OTHER_VALUES, template};
use crate::support::control_plane::ControlPlane;
use kubelet::Kubelet;
use std::time::Duration;
use yadkv_test_kit::assert_has;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::eventually;

const WAIT: Duration = Duration::from_secs(90);
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");

/// Runs the pods of a namespace, and the commands that the chart's notes suggest.
fn assert_serves(
    plane: &ControlPlane,
    kubelet: &mut Kubelet<'_>,
    namespace: &str,
    name: &str,
    fronts: usize,
) {
    kubelet.wait_until_ready(6 + fronts);
    for set in ["pd", "store"].map(|part| format!("{name}-{part}")) {
        plane.kubectl(&format!(
            "-n {namespace} rollout status --timeout=90s statefulset/{set}"
        ));
        eventually("the budget allows one eviction", WAIT, || {
            (plane.get(namespace, &format!("pdb/{set}"))["status"]["disruptionsAllowed"] == 1)
                .then_some(())
        });
    }
    let exec = |command| kubelet.yadkv(&format!("{name}-pd-0"), command).unwrap();
    exec("raw put greeting hello");
    assert_eq!(exec("raw get greeting").trim(), "hello");
    assert_eq!(exec("ctl store").matches("Up").count(), 3);
}

/// Lets the API server validate objects without storing them.
fn validate(plane: &ControlPlane, manifests: &str) -> Result<String, String> {
    std::fs::write(plane.folder().join("objects.yaml"), manifests).unwrap();
    plane.try_kubectl(
        "-n default create --dry-run=server --validate=strict --warnings-as-errors -f objects.yaml",
    )
}

fn assert_other_values_are_valid(plane: &ControlPlane) {
    for values in OTHER_VALUES {
        let result = validate(plane, &template(values).unwrap());
        result.unwrap_or_else(|error| panic!("{values:?}: {error}"));
    }
    let manifests = template(&[]).unwrap();
    for (right, wrong, error) in [
        ("replicas: 3", "replica: 3", "unknown field"),
        ("replicas: 3", "replicas: three", "cannot unmarshal"),
        ("path: /live", "pat: /live", "unknown field"),
    ] {
        let result = validate(plane, &manifests.replace(right, wrong));
        assert_has(&result.unwrap_err(), &[error]);
    }
}

#[test]
fn the_manifests_and_the_chart_start_clusters_that_serve() {
    let plane = ControlPlane::start();
    assert_other_values_are_valid(&plane);
    plane.kubectl(&format!(
        "apply --validate=strict --warnings-as-errors -k {DEPLOY}/kubernetes"
    ));
    // The stores must also start on a node that is in no zone.
    let mut kubelet = Kubelet::new(&plane, "yadkv", &[None]);
    assert_serves(&plane, &mut kubelet, "yadkv", "yadkv", 0);
    drop(kubelet);
    // The namespace does enforce its security standard.
    assert_has(
        &plane
            .try_kubectl("-n yadkv run plain --image=yadkv")
            .unwrap_err(),
        &["PodSecurity"],
    );

    plane.kubectl("create namespace shop");
    plane.kubectl("label namespace shop pod-security.kubernetes.io/enforce=restricted");
    let install = format!(
        "upgrade --install db {DEPLOY}/helm/yadkv -n shop --set tls.secret=certificates --set tls.nodeNames={{{NODE}}} --set etcd.replicas=2"
    );
    assert_has(
        &plane.helm(&install),
        &[
            "db-yadkv.shop.svc:2379",
            "https://db-yadkv-etcd-1.db-yadkv-etcd.shop.svc:12379",
        ],
    );
    let mut kubelet = Kubelet::new(&plane, "shop", &[None]);
    assert_serves(&plane, &mut kubelet, "shop", "db-yadkv", 2);
    assert_has(
        &kubelet.yadkv("db-yadkv-pd-0", "ctl access").unwrap(),
        &["mode"],
    );

    // The API server refuses an upgrade that changes an immutable field.
    plane.helm(&format!("{install} --set store.replicas=4 --set log=debug"));
    assert_eq!(
        plane.get("shop", "statefulset/db-yadkv-store")["spec"]["replicas"],
        4
    );
}
