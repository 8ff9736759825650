//! The revocation of a certificate, and the removal of a CA.

use super::OpenSsl;
use crate::access::{TIMEOUT, assert_fails};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::{NODE, authority};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{assert_has, eventually, outcome};

/// Returns the order of a curve, as OpenSSL knows it.
fn order(openssl: &OpenSsl, curve: &str) -> Vec<u8> {
    let text = openssl.run(&format!(
        "ecparam -name {curve} -param_enc explicit -text -noout"
    ));
    let digits = text
        .split("Order:")
        .nth(1)
        .unwrap()
        .split("Cofactor")
        .next()
        .unwrap();
    let bytes = digits
        .split(':')
        .map(|byte| u8::from_str_radix(byte.trim(), 16).unwrap());
    bytes.skip_while(|byte| *byte == 0).collect()
}

/// Replaces the signature (r, s) at the end of a certificate by (r, n - s). It handles only an s with its highest bit
/// set, whose leading zero byte n - s does not need.
fn with_other_signature(mut der: Vec<u8>, order: &[u8]) -> Option<Vec<u8>> {
    let (at, size) = (der.len() - order.len(), order.len() as u8);
    let (mut other, mut borrow) = (order.to_vec(), 0);
    for (digit, subtracted) in other.iter_mut().zip(&der[at..]).rev() {
        let difference = i16::from(*digit) - i16::from(*subtracted) - borrow;
        (*digit, borrow) = (difference as u8, i16::from(difference < 0));
    }
    if der[at - 3..at] != [2, size + 1, 0] || other[0] == 0 || other[0] >= 0x80 {
        return None;
    }
    der.truncate(at - 3);
    der.extend([2, size]);
    der.extend(other);
    // The lengths of the certificate, of its bit string and of the signature in that are each one less.
    let length = u16::from_be_bytes([der[2], der[3]]) - 1;
    der[2..4].copy_from_slice(&length.to_be_bytes());
    let algorithm = 8 + usize::from(u16::from_be_bytes([der[6], der[7]]));
    let bits = algorithm + 2 + usize::from(der[algorithm + 1]);
    der[bits + 1] -= 1;
    der[bits + 4] -= 1;
    Some(der)
}

#[test]
fn a_revoked_certificate_stays_revoked_with_its_other_signature() {
    let cluster = Secured::start(
        &[],
        &[
            "access grant app write --keyspace DEFAULT",
            "access grant app operator",
        ],
    );
    let openssl = OpenSsl::of(&cluster);
    openssl.add_root();
    for (issuer, curve) in [("issuer", "secp384r1"), ("root", "prime256v1")] {
        // The long subject gives the signed part a length of two bytes. About every second signature fits.
        let subject = "/CN=app/O=an-organisation-with-a-long-name";
        let twin = (0..64).find_map(|_| {
            openssl.issue("stolen", issuer, subject, "extendedKeyUsage=clientAuth");
            openssl.run("x509 -in stolen.pem -outform DER -out stolen.der");
            with_other_signature(
                std::fs::read(openssl.path("stolen.der")).unwrap(),
                &order(&openssl, curve),
            )
        });
        std::fs::write(openssl.path("twin.der"), twin.unwrap()).unwrap();
        openssl.run("x509 -inform DER -in twin.der -out twin.pem");
        std::fs::copy(openssl.path("stolen-key.pem"), openssl.path("twin-key.pem")).unwrap();
        eventually("the twin is valid", TIMEOUT, || {
            cluster.run_as("twin", "raw put key value").ok()
        });

        // This is all that 0.3 has stored of a revoked certificate.
        let fingerprint = openssl.run("x509 -in stolen.pem -noout -fingerprint -sha256");
        cluster.ctl(&["access", "revoke-certificate", &fingerprint]);
        for file in ["stolen", "twin"] {
            assert_fails(
                cluster.run_as(file, "raw put key value"),
                "has been revoked",
            );
            assert_fails(cluster.run_as(file, "ctl store"), "has been revoked");
        }
        cluster.run_as("app", "raw put key value").unwrap();
        cluster.admin(&format!(
            "access revoke-certificate --undo {}",
            openssl.path("twin.pem")
        ));
        cluster.run_as("stolen", "raw put key value").unwrap();
    }
}

#[test]
fn a_command_says_what_it_cannot_do_or_see() {
    let grants = [
        "access grant ada operator",
        "access grant ada read --keyspace DEFAULT",
    ];
    let cluster = Secured::start(&[], &grants);
    let openssl = OpenSsl::of(&cluster);
    let fingerprint = openssl.run("x509 -in server.pem -noout -fingerprint -sha256");
    // The second file is that of a node which has no open connection.
    for certificate in [fingerprint, cluster.paths(NODE)[1].clone()] {
        let output = cluster.yadkv(&[
            "ctl",
            "--pd",
            &cluster.pd(),
            "access",
            "revoke-certificate",
            &certificate,
        ]);
        assert_fails(outcome(&output), "the certificate of a node");
    }
    openssl.issue_client("two", "/CN=app");
    openssl.append("two.pem", "client.pem");
    for (file, reason) in [
        ("ca.pem", "only the certificate of a CA"),
        ("two.pem", "several principals"),
    ] {
        let command = format!("ctl access revoke-certificate {}", openssl.path(file));
        assert_fails(cluster.run_as(NODE, &command), reason);
    }
    assert_eq!(
        cluster.admin("access")[0]["revoked_certificates"],
        serde_json::json!([])
    );

    assert_has(
        &cluster.run_as("ada", "ctl locks").unwrap(),
        &["no locks that this principal may see"],
    );
    assert_eq!(cluster.run_as(NODE, "ctl locks").unwrap(), "no locks\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connections_of_a_removed_ca_end() {
    let cluster = Secured::start(&[], &["access grant partner write --keyspace DEFAULT"]);
    let certificates = cluster.certificates.as_ref().unwrap();
    let other = authority("a partner's CA");
    certificates.write("partner", &other.issue("partner", &[], TIMEOUT).unwrap());
    certificates.trust(&[certificates.authority(), &other]);
    let tls = cluster.tls(Some("partner"));
    let connect_to_all = async || {
        let mut connections = Vec::new();
        for address in cluster
            .endpoints
            .iter()
            .map(String::as_str)
            .chain(cluster.stores.iter().map(|store| store.address()))
        {
            // A server begins HTTP/2 only on a connection that it has accepted.
            let connect = async || {
                let mut connection = tls.connector().dial(address).await.ok()?;
                connection
                    .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
                    .await
                    .ok()?;
                connection.flush().await.ok()?;
                connection.read_u8().await.ok().map(|_| connection)
            };
            connections.push(wait_for("the server trusts the partner's CA", connect).await);
        }
        connections
    };
    connect_to_all().await;
    let partner = cluster.connect("partner", "DEFAULT").await.raw();
    partner.put("key", "value").await.unwrap();
    // A server ends its connections from the oldest to the newest, so the end of these shows that the SDK's have ended.
    let connections = connect_to_all().await;

    certificates.trust(&[certificates.authority()]);
    for mut connection in connections {
        let mut rest = Vec::new();
        // The server ends the connection without TLS's farewell, which is an error here.
        let ended = tokio::time::timeout(TIMEOUT, connection.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "an idle connection stays open");
    }
    assert_fails(partner.get("key").await, "refuses our certificate");
    cluster.run_as(NODE, "raw get key").unwrap();
}
