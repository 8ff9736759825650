//! The regions with which a cluster starts.

use yadkv_proto::codec::encode;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, eventually, http};

fn hex(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02X}")).collect()
}

#[test]
fn every_configured_split_key_becomes_a_boundary_at_that_key() {
    // These differ only after the first group of their encodings.
    let mut in_keyspaces =
        Vec::from_iter((1..=7).map(|digit| format!("r\0\0\0user{digit}000").into_bytes()));
    in_keyspaces.push(b"x\0\0\0order/7".to_vec());
    in_keyspaces.push(b"r\0\0\x05a key of a later keyspace".to_vec());
    // Unless it is encoded, this key sorts before its keyspace.
    in_keyspaces.push(b"r\0\0\0\0\0\0\0\0\0\0\x01".to_vec());
    let unchanged = [b"a raw V1 key".to_vec(), encode(b"r\0\0\0encoded").to_vec()];

    let configured = in_keyspaces.iter().chain(&unchanged);
    let configured = Vec::from_iter(configured.map(|key| format!("hex:{}", hex(key))));
    let cluster = Cluster::start(&[&format!("bootstrap.borders={configured:?}")]);

    let (_, regions) = http::page(&cluster.endpoints[0], "/pd/api/v1/regions").unwrap();
    let encoded = in_keyspaces.iter().map(|key| encode(key).to_vec());
    for boundary in encoded.chain(unchanged) {
        assert!(
            regions.contains(&format!("\"start_key\":\"{}\"", hex(&boundary))),
            "no region starts at {}",
            boundary.escape_ascii()
        );
    }
}

#[test]
fn every_store_refuses_the_kind_of_client_that_does_not_own_the_v1_key_space() {
    let cluster = Cluster::start(&[]);
    cluster.command("txn --api v1 put a 1").unwrap();
    let region = cluster.ctl(&["region", "--key", "a", "--api", "v1"])[0]["id"].to_string();
    for place in 0..cluster.stores.len() {
        let store = cluster.store_id(place).to_string();
        eventually("the leader refuses a raw read", TIMEOUT, || {
            cluster.transfer_leader(&region, &store);
            let refusal = cluster.command("raw --api v1 get a").err()?;
            refusal.contains("belongs to transactions").then_some(())
        });
    }
}
