//! The principal of a certificate.

use super::OpenSsl;
use crate::access::{TIMEOUT, assert_fails};
use prost::Message;
use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use yadkv_engine::{ColumnFamily, Durability, LogEngine, WriteBatch};
use yadkv_proto::accesspb::{Grant, Mode, Policy, Role};
use yadkv_proto::placementpb::AccessRecord;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::{assert_has, eventually};

const ALICE: &str = "CN=alice,CN=Users,DC=corp";
const BOB: &str = "CN=bob,CN=Users,DC=corp";

fn issue_alice_and_bob(cluster: &Secured) -> OpenSsl {
    let openssl = OpenSsl::of(cluster);
    openssl.issue_client("alice", "/DC=corp/CN=Users/CN=alice");
    openssl.issue_client("bob", "/DC=corp/CN=Users/CN=bob");
    openssl
}

#[test]
fn every_kind_of_subject_has_a_name_of_its_own() {
    let cluster = Secured::start(&[], &[]);
    let openssl = issue_alice_and_bob(&cluster);
    openssl.issue_client("accent", "/CN=Jos\u{e9}");
    assert_has(&openssl.run("asn1parse -in accent.pem"), &["T61STRING"]);
    openssl.issue_client("imitator", "/CN=Users,DC=corp/CN=alice");
    openssl.issue(
        "host",
        "issuer",
        "/O=corp",
        "subjectAltName=DNS:app.example.org",
    );
    openssl.issue(
        "mail",
        "issuer",
        "/O=corp",
        "subjectAltName=email:eve@example.org",
    );
    let names = [
        ("alice", ALICE),
        ("bob", BOB),
        ("imitator", "CN=alice,CN=Users%2CDC=corp"),
        ("accent", "Jos\u{e9}"),
        ("host", "DNS:app.example.org"),
        ("mail", "email:eve@example.org"),
    ];
    // A grant for the shared first name is not for these certificates.
    cluster.admin("access grant Users write --keyspace DEFAULT");
    for (file, name) in names {
        assert_fails(
            cluster.run_as(file, "raw put key value"),
            &format!("{name:?} may not call"),
        );
        cluster.admin(&format!("access grant {name} write --keyspace DEFAULT"));
        cluster.run_as(file, "raw put key value").unwrap();
    }

    openssl.issue_client("nameless", "/O=corp");
    assert_fails(
        cluster.run_as("nameless", "raw put key value"),
        "it has no name",
    );
    cluster.admin("access mode audit");
    cluster.run_as("nameless", "raw put key value").unwrap();
}

/// Gives the stopped members of PD a policy as 0.3 has stored it.
fn store_policy_of_0_3(cluster: &mut Secured, grant: Grant) {
    let record = AccessRecord {
        format: 1,
        policy: Some(Policy {
            mode: Mode::Enforce.into(),
            grants: vec![grant],
            ..Policy::default()
        }),
        log: Vec::new(),
    };
    cluster.pds.iter_mut().for_each(|member| member.kill());
    for member in &mut cluster.pds {
        let families = ["meta", "store", "region", "leader", "keyspace"].map(FamilyOptions::new);
        let options = Options::new(families.into(), BlockCache::new(1 << 20));
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(0), "access", record.encode_to_vec());
        let engine = Rocks::open(member.data().join("kv"), &options).unwrap();
        engine.write(batch, Durability::Synced).unwrap();
        drop(engine);
        member.start();
    }
}

#[test]
fn the_stored_grants_of_a_first_common_name_apply_only_once_they_are_moved() {
    let mut cluster = Secured::without_policy(&[]);
    let grant = Grant {
        principal: "Users".into(),
        role: Role::Write.into(),
        keyspace: Some(0),
        ..Grant::default()
    };
    store_policy_of_0_3(&mut cluster, grant);
    eventually("PD serves", TIMEOUT, || cluster.rows(&["access", "list"]));
    let openssl = issue_alice_and_bob(&cluster);
    openssl.issue_client("carol", "/DC=corp/CN=Users/CN=carol");
    openssl.issue_client("users", "/CN=Users");
    eventually("the stores have the policy", TIMEOUT, || {
        cluster
            .run_as("carol", "raw get key")
            .err()
            .filter(|error| error.contains("lacks the read role"))
    });
    cluster.run_as("users", "raw put key value").unwrap();
    assert_fails(
        cluster.run_as("alice", "raw get key"),
        "lacks the read role",
    );

    cluster.admin(&format!("access move Users {ALICE} {BOB}"));
    cluster.run_as("alice", "raw put key value").unwrap();
    cluster.run_as("bob", "raw get key").unwrap();
    assert_fails(
        cluster.run_as("carol", "raw get key"),
        "lacks the read role",
    );
}

#[test]
fn a_server_that_is_a_node_only_by_its_first_common_name_is_refused() {
    let mut cluster = Secured::start(&[], &[]);
    let openssl = OpenSsl::of(&cluster);
    let subject = format!("/CN={NODE}/CN=store-0");
    openssl.issue("short", "issuer", &subject, "subjectAltName=IP:127.0.0.1");
    assert_fails(
        cluster.run_as("short", "ctl store"),
        "lacks the operator role",
    );

    let store = &mut cluster.stores[0];
    store.kill();
    store.set(&format!("tls.cert={}", openssl.path("short.pem")));
    store.set(&format!("tls.key={}", openssl.path("short-key.pem")));
    store.start();
    eventually("the store exits", TIMEOUT, || {
        store.has_exited().then_some(())
    });
    assert_has(
        &store.log(),
        &[
            &format!("CN=store-0,CN={NODE}"),
            "add the whole subject on every server",
        ],
    );
}
