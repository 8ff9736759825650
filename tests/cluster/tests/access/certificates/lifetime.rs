//! Expiry, and the rotation of the CA.

use super::OpenSsl;
use crate::access::{TIMEOUT, assert_fails};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{assert_has, binary, eventually, outcome};
use yadkv_tls::authority::Authority;

fn certificate(folder: &Path, command: &str) -> Result<String, String> {
    let mut yadkv = Command::new(binary());
    yadkv
        .args(["certificate", "--dir"])
        .arg(folder)
        .args(command.split(' '));
    outcome(&yadkv.output().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_is_announced_by_a_metric_the_log_and_doctor() {
    const SOON: Duration = Duration::from_secs(600);
    let cluster = Secured::start(&[], &[]);
    let tls = cluster.tls(Some(NODE));
    let wait_for_count = async |count: u32| {
        for address in cluster.endpoints.iter().chain(&cluster.status) {
            wait_for("the metric has the count", async || {
                let (_, metrics) = http(&tls, address, "GET /metrics", "").await;
                metrics
                    .contains(&format!("_certificates_expiring {count}\n"))
                    .then_some(())
            })
            .await;
        }
    };
    let doctor = || {
        let output = cluster.yadkv(&["ctl", "--pd", &cluster.pd(), "doctor"]);
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // These certificates last only a day, which is no reason for a warning yet.
    wait_for_count(0).await;
    assert_has(&doctor(), &["the first certificate expires in"]);

    let certificates = cluster.certificates.as_ref().unwrap();
    let old = Authority::new("an old CA", SOON).unwrap();
    certificates.trust(&[certificates.authority(), &old]);
    let mut hosts = Vec::from_iter(
        cluster
            .endpoints
            .iter()
            .chain(&cluster.status)
            .map(String::as_str),
    );
    hosts = hosts
        .iter()
        .map(|address| address.rsplit_once(':').unwrap().0)
        .collect();
    certificates.write(
        "server",
        &certificates.authority().issue(NODE, &hosts, SOON).unwrap(),
    );
    wait_for_count(2).await;
    assert_has(
        &doctor(),
        &[
            "the CA \"CN=an old CA",
            "the certificate \"CN=test-node\" in",
            "server.pem expires in",
        ],
    );
    for server in cluster.pds.iter().chain(&cluster.stores) {
        eventually("the log has a warning", TIMEOUT, || {
            server
                .log()
                .contains("a certificate expires soon")
                .then_some(())
        });
    }
}

#[test]
fn an_expired_ca_issues_nothing() {
    let folder = tempfile::tempdir().unwrap();
    certificate(folder.path(), "authority --ttl 1s").unwrap();
    let mut number = 0;
    let refusal = eventually("the CA expires", Duration::from_secs(20), || {
        number += 1;
        certificate(folder.path(), &format!("issue app-{number}")).err()
    });
    assert_fails(Err::<(), _>(refusal), "ca.pem: the certificate expired on");
}

#[test]
fn openssl_accepts_the_certificates_of_both_cas_during_a_rotation() {
    let folder = tempfile::tempdir().unwrap();
    let mut both = String::new();
    for name in ["old", "new"] {
        let own = folder.path().join(name);
        certificate(&own, "authority").unwrap();
        certificate(&own, "issue node --hosts 127.0.0.1").unwrap();
        both += &std::fs::read_to_string(own.join("ca.pem")).unwrap();
    }
    let openssl = OpenSsl::in_folder(folder.path());
    std::fs::write(openssl.path("both.pem"), both).unwrap();
    for purpose in ["sslserver", "sslclient"] {
        openssl.run(&format!(
            "verify -x509_strict -purpose {purpose} -CAfile both.pem old/node.pem new/node.pem"
        ));
    }
}
