//! Tuple keys, prefix scans and page tokens, across regions.

use futures::TryStreamExt;
use yadkv_client::{Client, Page, PageRequest, PageToken, Pair, ScanOptions, Subspace};
use yadkv_test_kit::assert_has;
use yadkv_test_kit::shared_cluster::OwnKeyspace;

const NUMBERS: [i64; 6] = [-300, -1, 0, 9, 10, 70_000];

async fn page(client: &Client, kind: &str, request: PageRequest) -> Page {
    let transactions = client.transactions();
    match kind {
        "raw" => client.raw().page(request).await.unwrap(),
        "snapshot" => transactions
            .snapshot(client.timestamp().await.unwrap())
            .page(request)
            .await
            .unwrap(),
        _ => transactions
            .begin()
            .await
            .unwrap()
            .page(request)
            .await
            .unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_each_key_of_a_subspace_once_in_both_directions() {
    let keyspace = OwnKeyspace::create("pages");
    let client = keyspace.connect().await;
    let orders = Subspace::new(("shop", "orders"));
    let transaction = client.transactions().begin().await.unwrap();
    for customer in ["ad", "ada", "ada\0", "adam"] {
        for number in NUMBERS {
            let key = orders.key((customer, number));
            client.raw().put(&key, "").await.unwrap();
            transaction.put(&key, "").unwrap();
        }
    }
    transaction.commit().await.unwrap();
    for mode in [b'r', b'x'] {
        let id = keyspace
            .cluster
            .ctl(&["keyspace"])
            .into_iter()
            .find(|row| row["name"] == keyspace.name);
        let id = id.unwrap()["id"].as_u64().unwrap() as u32;
        let wire_key = [&[mode][..], &id.to_be_bytes()[1..], &orders.key(("ada", 0))].concat();
        client
            .admin()
            .split_regions([yadkv_proto::codec::encode(&wire_key)], None)
            .await
            .unwrap();
    }
    let of_ada = orders.subspace("ada");
    let numbers = |pairs: &[Pair]| {
        Vec::from_iter(
            pairs
                .iter()
                .map(|pair| of_ada.unpack::<i64>(&pair.key).unwrap()),
        )
    };

    let scanned: Vec<_> = client
        .raw()
        .scan_prefix(&of_ada, ScanOptions::default())
        .try_collect()
        .await
        .unwrap();
    assert_eq!(numbers(&scanned), NUMBERS);
    for kind in ["raw", "snapshot", "transaction"] {
        for (limit, reverse) in [
            (1, false),
            (3, false),
            (3, true),
            (4, true),
            (6, false),
            (usize::MAX, true),
        ] {
            let forward = PageRequest::prefix(&of_ada).limit(limit);
            let request = if reverse { forward.reverse() } else { forward };
            let mut pages = Vec::new();
            let mut text: Option<String> = None;
            while pages.is_empty() || text.is_some() {
                let token = text.map(|text| text.parse().unwrap());
                let page = page(&client, kind, request.clone().after(token)).await;
                pages.push(numbers(&page.pairs));
                text = page.next.map(|token| token.to_string());
            }
            let mut expected = NUMBERS;
            if reverse {
                expected.reverse();
            }
            assert_eq!(pages, Vec::from_iter(expected.chunks(limit)), "{kind}");
        }
    }

    let token: Option<PageToken> = page(&client, "raw", PageRequest::prefix(&of_ada).limit(1))
        .await
        .next;
    let other_customer = PageRequest::prefix(orders.subspace("adam"));
    for request in [other_customer, PageRequest::prefix(&of_ada).reverse()] {
        let refusal = client
            .raw()
            .page(request.after(token.clone()))
            .await
            .unwrap_err();
        assert_has(&refusal.to_string(), &["another range or direction"]);
    }
    let refusal = client
        .raw()
        .page(PageRequest::prefix("").limit(0))
        .await
        .unwrap_err();
    assert_has(&refusal.to_string(), &["the limit is 0"]);
}
