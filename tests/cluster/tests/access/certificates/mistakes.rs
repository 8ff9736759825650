//! Unusable files get a message with the cause and the remedy.

use super::OpenSsl;
use crate::access::{TIMEOUT, assert_fails};
use std::process::Command;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::{Certificates, NODE, authority};
use yadkv_test_kit::{binary, eventually, outcome};

/// A certificate of X.509 version 1 has no extensions. OpenSSL 3.2 and later add some unless they are told not to.
fn issue_version_1(openssl: &OpenSsl) {
    let flag = if openssl.run("req -help").contains("-x509v1") {
        "-x509v1"
    } else {
        "-x509"
    };
    openssl.issue_client("old", "/CN=app");
    openssl.run(&format!(
        "req {flag} -config request.cnf -key old-key.pem -subj /CN=app -CA issuer.pem -CAkey issuer-key.pem -out old.pem"
    ));
    assert!(
        openssl
            .run("x509 -in old.pem -noout -text")
            .contains("Version: 1")
    );
}

#[test]
fn a_clients_unusable_files_are_explained() {
    let cluster = Secured::start(&[], &["access grant app write --keyspace DEFAULT"]);
    let openssl = OpenSsl::of(&cluster);
    let put = |file| cluster.run_as(file, "raw put key value");

    issue_version_1(&openssl);
    assert_fails(put("old"), "old.pem: the certificate has X.509 version 1");

    for format in ["pkey", "ec"] {
        openssl.issue_client("secret", "/CN=app");
        openssl.run(&format!(
            "{format} -in secret-key.pem -aes256 -passout pass:secret -out encrypted.pem"
        ));
        std::fs::rename(
            openssl.path("encrypted.pem"),
            openssl.path("secret-key.pem"),
        )
        .unwrap();
        assert_fails(put("secret"), "secret-key.pem: the key is encrypted");
    }

    // The cluster's own CA may have no intermediates.
    openssl.add_root();
    openssl.issue(
        "middle",
        "root",
        "/CN=middle",
        "basicConstraints=critical,CA:true",
    );
    openssl.issue("leaf", "middle", "/CN=app", "extendedKeyUsage=clientAuth");
    assert_fails(
        cluster.run_as("leaf", "ctl store"),
        "If an intermediate CA has signed it, append",
    );
    openssl.append("leaf.pem", "middle.pem");
    eventually("the chain is accepted", TIMEOUT, || put("leaf").ok());
}

#[test]
fn a_server_with_a_certificate_for_another_host_does_not_start() {
    let cluster = Secured::start(&[], &[]);
    let certificates = cluster.certificates.as_ref().unwrap();
    let elsewhere = certificates
        .authority()
        .issue(NODE, &["elsewhere.example"], TIMEOUT)
        .unwrap();
    let flags = Certificates::flags(&certificates.write("elsewhere", &elsewhere));
    let pd = cluster.pd();
    for arguments in [
        &["store", "--set", "store.status_addr=", "--pd", &pd][..],
        &["pd"],
    ] {
        let log = cluster.folder.path().join("stray.log");
        let mut server = Command::new(binary())
            .args(arguments)
            .args(["--addr", "127.0.0.1:0", "--data-dir"])
            .arg(
                cluster
                    .folder
                    .path()
                    .join(format!("stray-{}", arguments[0])),
            )
            .args(&flags)
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let has_joined = || cluster.admin("store").len() > 3;
        eventually("the server exits", TIMEOUT, || {
            (server.try_wait().unwrap().is_some() || has_joined()).then_some(())
        });
        // It has exited already, unless the test fails.
        let _ = server.kill();
        server.wait().unwrap();
        let log = std::fs::read_to_string(log).unwrap();
        assert!(
            log.contains("the certificate is not for 127.0.0.1"),
            "{log}"
        );
    }
    assert_eq!(cluster.admin("store").len(), 3);
}

#[test]
fn servers_keep_their_files_if_the_old_ca_is_removed_too_early() {
    let cluster = Secured::start(&[], &[]);
    let certificates = cluster.certificates.as_ref().unwrap();
    let mut client = cluster.files(NODE);
    client.ca = cluster.folder.path().join("old-ca.pem");
    std::fs::write(&client.ca, certificates.authority().pem()).unwrap();
    let run = |words: &[&str]| {
        let mut command = Command::new(binary());
        command
            .args(words)
            .args(["--pd", &cluster.pd()])
            .args(Certificates::flags(&client));
        outcome(&command.output().unwrap())
    };
    let warnings = || {
        run(&["ctl", "doctor"])
            .unwrap_or_default()
            .matches("no CA in tls.ca vouches")
            .count()
    };

    certificates.trust(&[&authority("the next CA")]);
    eventually("doctor names all six servers", TIMEOUT, || {
        (warnings() == 6).then_some(())
    });
    run(&["raw", "put", "key", "value"]).unwrap();
    certificates.trust(&[certificates.authority()]);
    eventually("the warnings end", TIMEOUT, || {
        (warnings() == 0).then_some(())
    });
}
