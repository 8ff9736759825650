//! Tests of certificate rotation and of invalid certificate files.

use crate::support::{CertDir, DAY, authority, pair, serve, talk, until};
use std::time::Duration;
use yadkv_tls::Tls;
use yadkv_tls::authority::Authority;

#[tokio::test]
async fn a_ca_can_be_rotated_online() {
    let (dir, old, new) = (
        CertDir::new(),
        authority(),
        Authority::new("the next CA", DAY).unwrap(),
    );
    let both = old.pem() + &new.pem();
    let settings = dir.settings("server", &old.pem(), Some(&pair(&old)));
    let server = Tls::server(&settings).unwrap();
    let address = serve(&server).await;
    let before = dir.client("before", &both, Some(&pair(&old)));
    let after = dir.client("after", &both, Some(&pair(&new)));
    let strict = dir.client("demanding", &new.pem(), Some(&pair(&new)));
    talk(&before, address).await.unwrap();
    assert!(
        talk(&after, address)
            .await
            .unwrap_err()
            .contains("refuses our certificate")
    );
    // First, the server trusts both CAs.
    dir.write("server-ca.pem", &both);
    until(&after, address, Result::is_ok).await;
    assert!(
        talk(&strict, address)
            .await
            .unwrap_err()
            .contains("not signed by our CA")
    );
    // Then it gets a certificate from the new CA.
    pair(&new).write(&settings.cert, &settings.key).unwrap();
    until(&strict, address, Result::is_ok).await;
    talk(&before, address).await.unwrap();
    // Finally, it stops trusting the old CA.
    dir.write("server-ca.pem", &new.pem());
    until(&before, address, Result::is_err).await;
    talk(&after, address).await.unwrap();
}

#[tokio::test]
async fn invalid_files_leave_the_old_ones_in_use() {
    let (dir, ca, new) = (
        CertDir::new(),
        authority(),
        Authority::new("the next CA", DAY).unwrap(),
    );
    let settings = dir.settings("server", &ca.pem(), Some(&pair(&ca)));
    let address = serve(&Tls::server(&settings).unwrap()).await;
    let old = dir.client("old", &ca.pem(), Some(&pair(&ca)));
    let next = dir.client("next", &(ca.pem() + &new.pem()), Some(&pair(&new)));
    let expired = ca.issue_expired("node", &["127.0.0.1"], DAY).unwrap();
    let good = pair(&ca);
    // The CA file is valid in every case, and would admit the next client if it were loaded.
    dir.write("server-ca.pem", &(ca.pem() + &new.pem()));
    for (cert, key) in [
        ("no certificate", &good.key),
        (&*expired.cert, &expired.key),
        (&*good.cert, &pair(&ca).key),
    ] {
        dir.write("server.pem", cert);
        dir.write("server-key.pem", key);
        // Each connection triggers a reload, because the interval has passed.
        for _ in 0..20 {
            tokio::time::sleep(settings.reload_interval).await;
            talk(&old, address).await.unwrap();
            assert!(
                talk(&next, address)
                    .await
                    .unwrap_err()
                    .contains("refuses our certificate")
            );
        }
    }
    std::fs::remove_file(&settings.key).unwrap();
    talk(&old, address).await.unwrap();
    good.write(&settings.cert, &settings.key).unwrap();
    until(&next, address, Result::is_ok).await;
}

#[test]
fn errors_name_the_invalid_file() {
    let (dir, ca) = (CertDir::new(), authority());
    let good = dir.settings("good", &ca.pem(), Some(&pair(&ca)));
    let other = dir.settings("other", &ca.pem(), Some(&pair(&ca)));
    let expired = ca
        .issue_expired("node", &["127.0.0.1"], Duration::from_secs(5))
        .unwrap();
    let expired = dir.settings("expired", &ca.pem(), Some(&expired));
    dir.write("text.pem", "certificates are elsewhere");
    dir.write(
        "broken.pem",
        "-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n",
    );
    dir.write(
        "empty.pem",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    );
    let (text, broken, empty) = (
        dir.file("text.pem"),
        dir.file("broken.pem"),
        dir.file("empty.pem"),
    );
    let missing = dir.file("missing.pem");
    let with =
        |ca: &std::path::Path, cert: &std::path::Path, key: &std::path::Path| yadkv_tls::Settings {
            ca: ca.into(),
            cert: cert.into(),
            key: key.into(),
            ..good.clone()
        };
    for (settings, words) in [
        (
            with(&missing, &good.cert, &good.key),
            "missing.pem: No such file",
        ),
        (
            with(&text, &good.cert, &good.key),
            "text.pem: there is no certificate in it",
        ),
        (with(&broken, &good.cert, &good.key), "broken.pem: "),
        (with(&empty, &good.cert, &good.key), "empty.pem: "),
        (
            with(&good.ca, &text, &good.key),
            "text.pem: there is no certificate in it",
        ),
        (with(&good.ca, &empty, &good.key), "empty.pem: "),
        (
            with(&good.ca, &good.cert, &good.cert),
            "good.pem: there is no private key",
        ),
        (with(&good.ca, &good.cert, &other.key), "good.pem"),
        (
            with(&good.ca, &good.cert, &other.key),
            "other-key.pem does not match",
        ),
        (expired.clone(), "expired.pem: the certificate expired on"),
        (
            with(&good.ca, &good.cert, std::path::Path::new("")),
            "tls.key is not set",
        ),
    ] {
        let refused = Tls::server(&settings).unwrap_err().to_string();
        assert!(refused.contains(words), "{refused:?} without {words:?}");
    }
    assert!(Tls::server(&good).unwrap().is_on());
    assert!(
        !Tls::server(&yadkv_tls::Settings::default())
            .unwrap()
            .is_on()
    );
}
