//! The unmodified upstream Rust `tikv-client`, with both API versions.

use std::time::{Duration, Instant};
use tikv_client::{ColumnFamily, Config, RawClient};
use yadkv_client::{Api, Client, Options};
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, Setup};

async fn every_call(client: &RawClient) {
    client.put("a".to_owned(), "1").await.unwrap();
    assert_eq!(
        client.get("a".to_owned()).await.unwrap(),
        Some(b"1".to_vec())
    );
    assert_eq!(client.get("none".to_owned()).await.unwrap(), None);
    client.put("empty".to_owned(), "").await.unwrap();
    assert_eq!(
        client.get("empty".to_owned()).await.unwrap(),
        Some(Vec::new())
    );
    client.delete("a".to_owned()).await.unwrap();
    assert_eq!(client.get("a".to_owned()).await.unwrap(), None);

    let pairs: Vec<(String, String)> = (0..200)
        .map(|i| (format!("k{i:03}"), format!("v{i}")))
        .collect();
    client.batch_put(pairs.clone()).await.unwrap();
    let keys: Vec<String> = pairs.iter().map(|(key, _)| key.clone()).collect();
    assert_eq!(client.batch_get(keys.clone()).await.unwrap().len(), 200);

    let scanned = client
        .scan("k010".to_owned().."k020".to_owned(), 100)
        .await
        .unwrap();
    let values: Vec<Vec<u8>> = scanned.into_iter().map(|pair| pair.1).collect();
    let expected: Vec<Vec<u8>> = (10..20).map(|i| format!("v{i}").into_bytes()).collect();
    assert_eq!(values, expected);
    let reversed = client
        .scan_reverse("k010".to_owned().."k020".to_owned(), 3)
        .await
        .unwrap();
    let values: Vec<Vec<u8>> = reversed.into_iter().map(|pair| pair.1).collect();
    assert_eq!(values, [b"v19".to_vec(), b"v18".to_vec(), b"v17".to_vec()]);
    let ranges = vec![
        "k000".to_owned().."k005".to_owned(),
        "k100".to_owned().."k105".to_owned(),
    ];
    assert_eq!(client.batch_scan(ranges, 3).await.unwrap().len(), 6);

    client.put_with_ttl("t".to_owned(), "1", 100).await.unwrap();
    let left = client
        .get_key_ttl_secs("t".to_owned())
        .await
        .unwrap()
        .unwrap();
    assert!((90..=100).contains(&left), "{left}");
    client
        .put_with_ttl("gone".to_owned(), "1", 1)
        .await
        .unwrap();
    for _ in 0..100 {
        if client.get("gone".to_owned()).await.unwrap().is_none() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(client.get("gone".to_owned()).await.unwrap(), None);

    let atomic = client.with_atomic_for_cas();
    assert_eq!(
        atomic
            .compare_and_swap("c".to_owned(), None, "1")
            .await
            .unwrap(),
        (None, true)
    );
    let (previous, swapped) = atomic
        .compare_and_swap("c".to_owned(), None, "2")
        .await
        .unwrap();
    assert_eq!((previous, swapped), (Some(b"1".to_vec()), false));
    let (_, swapped) = atomic
        .compare_and_swap("c".to_owned(), Some(b"1".to_vec()), "2")
        .await
        .unwrap();
    assert!(swapped);

    client.batch_delete(keys[..100].to_vec()).await.unwrap();
    client
        .delete_range("k100".to_owned().."k150".to_owned())
        .await
        .unwrap();
    assert_eq!(client.batch_get(keys).await.unwrap().len(), 50);
    let locked = client
        .with_cf(ColumnFamily::Lock)
        .put("a".to_owned(), "1")
        .await;
    assert!(locked.is_err(), "raw data has one column family");
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_calls_in_both_versions() {
    let cluster = Cluster::start(&["bootstrap.borders=[\"k050\", \"k150\"]"]);
    let v1 = RawClient::new(cluster.endpoints.clone()).await.unwrap();
    every_call(&v1).await;
    let config = Config::default().with_default_keyspace();
    let v2 = RawClient::new_with_config(cluster.endpoints.clone(), config)
        .await
        .unwrap();
    every_call(&v2).await;
}

/// Checks atomic commits, snapshot reads and write conflicts.
async fn transactions(endpoints: Vec<String>, config: Config) {
    use tikv_client::{CheckLevel, TransactionClient, TransactionOptions};
    let client = TransactionClient::new_with_config(endpoints, config)
        .await
        .unwrap();
    let options = || TransactionOptions::new_optimistic().drop_check(CheckLevel::Warn);
    let mut first = client.begin_with_options(options()).await.unwrap();
    let long = "v".repeat(5000);
    first.put("a".to_owned(), "1").await.unwrap();
    first.put("q".to_owned(), long.clone()).await.unwrap();
    assert_eq!(
        first.get("a".to_owned()).await.unwrap(),
        Some(b"1".to_vec())
    );
    first.commit().await.unwrap();

    let before = client.current_timestamp().await.unwrap();
    let mut one = client.begin_with_options(options()).await.unwrap();
    let mut two = client.begin_with_options(options()).await.unwrap();
    assert_eq!(
        one.get("q".to_owned()).await.unwrap(),
        Some(long.clone().into_bytes())
    );
    one.delete("a".to_owned()).await.unwrap();
    one.insert("b".to_owned(), "2").await.unwrap();
    two.put("a".to_owned(), "lost").await.unwrap();
    one.commit().await.unwrap();
    two.commit().await.expect_err("write conflict");

    let mut reader = client.begin_with_options(options()).await.unwrap();
    assert_eq!(reader.get("a".to_owned()).await.unwrap(), None);
    let found = reader
        .scan("a".to_owned().."z".to_owned(), 10)
        .await
        .unwrap();
    let found: Vec<_> = found.map(|pair| pair.1.len()).collect();
    assert_eq!(found, [1, long.len()]);
    let keys = ["a", "b", "q"].map(str::to_owned);
    assert_eq!(reader.batch_get(keys).await.unwrap().count(), 2);
    reader.rollback().await.unwrap();

    let mut past = client.snapshot(before, options());
    assert_eq!(past.get("a".to_owned()).await.unwrap(), Some(b"1".to_vec()));
    assert_eq!(past.get("b".to_owned()).await.unwrap(), None);

    // Use 1PC if one region has all keys, and async commit otherwise.
    let (near, far) = (["a", "b"], ["a", "q"]);
    for (keys, value, options) in [
        (near, "near", options().try_one_pc()),
        (far, "far", options().try_one_pc()),
        (far, "by locks", options().use_async_commit()),
        (
            near,
            "as it likes",
            options().use_async_commit().try_one_pc(),
        ),
        (far, "as it must", options().use_async_commit().try_one_pc()),
    ] {
        let mut quick = client.begin_with_options(options.clone()).await.unwrap();
        for key in keys {
            quick.put(key.to_owned(), value).await.unwrap();
        }
        let committed = quick.commit().await.unwrap().unwrap();
        let mut then = client.snapshot(committed, options);
        for key in keys {
            let found = then.get(key.to_owned()).await.unwrap();
            assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
        }
    }

    // Destroy an unbounded range that crosses a region boundary.
    let mut last = client.begin_with_options(options()).await.unwrap();
    last.put("a".to_owned(), "stays").await.unwrap();
    last.put("z".to_owned(), "goes").await.unwrap();
    last.commit().await.unwrap();
    client.unsafe_destroy_range("b".to_owned()..).await.unwrap();
    assert_eq!(all(&client).await, ["a"]);
}

async fn all(client: &tikv_client::TransactionClient) -> Vec<String> {
    let options = tikv_client::TransactionOptions::new_optimistic().read_only();
    let mut reader = client.begin_with_options(options).await.unwrap();
    let found = reader.scan(.., 100).await.unwrap();
    let keys = found.map(|pair| String::from_utf8(pair.0.into()).unwrap());
    keys.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_atomic_across_regions() {
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    // Split between the keys that the transactions use.
    cluster.run(&[
        "ctl",
        "--pd",
        &pd,
        "region",
        "split",
        &yadkv_test_kit::txn_split_key("c"),
    ]);
    let v1 = yadkv_proto::codec::encode(b"c").escape_ascii().to_string();
    cluster.run(&["ctl", "--pd", &pd, "region", "split", &v1]);
    let endpoints = || cluster.endpoints.clone();
    let v2 = Config::default().with_default_keyspace();
    transactions(endpoints(), v2.clone()).await;

    // This makes transactions the owner of the API V1 key space on every store.
    transactions(endpoints(), Config::default()).await;
    let client = |config| tikv_client::TransactionClient::new_with_config(endpoints(), config);
    let client_v1 = client(Config::default()).await.unwrap();
    client_v1.unsafe_destroy_range(..).await.unwrap();
    assert_eq!(all(&client_v1).await, [""; 0]);
    assert_eq!(all(&client(v2.clone()).await.unwrap()).await, ["a"]);
    let raw = RawClient::new(endpoints()).await.unwrap();
    for key in ["a", "z"] {
        let denied = raw.put(key.to_owned(), "lost").await.unwrap_err();
        let error_text = denied.to_string();
        assert!(
            error_text.contains("belongs to transactions"),
            "{error_text}"
        );
    }
    let raw = RawClient::new_with_config(endpoints(), v2).await.unwrap();
    raw.put("a".to_owned(), "kept").await.unwrap();
    let shown = cluster.run(&["ctl", "--pd", &pd, "cluster"]);
    assert!(shown.contains("transactions"), "{shown}");
}

/// A pessimistic transaction locks keys before it changes them, and other writers wait.
#[tokio::test(flavor = "multi_thread")]
async fn pessimistic_locks_block_other_writers() {
    let cluster = Cluster::start(&[]);
    let config = Config::default().with_default_keyspace();
    let client = tikv_client::TransactionClient::new_with_config(cluster.endpoints.clone(), config);
    let client = client.await.unwrap();
    let mut first = client.begin_pessimistic().await.unwrap();
    first.put("seats".to_owned(), "9").await.unwrap();
    first.insert("log".to_owned(), "begun").await.unwrap();
    first.commit().await.unwrap();

    let mut one = client.begin_pessimistic().await.unwrap();
    let seats = one.get_for_update("seats".to_owned()).await.unwrap();
    assert_eq!(seats, Some(b"9".to_vec()));
    assert_eq!(one.get_for_update("none".to_owned()).await.unwrap(), None);
    let mut reader = client.begin_optimistic().await.unwrap();
    assert_eq!(reader.get("seats".to_owned()).await.unwrap(), seats);
    reader.rollback().await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move {
            loop {
                let mut two = client.begin_pessimistic().await.unwrap();
                // The lock is granted once the first transaction releases it. After a long wait the
                // client may instead get an error that the first transaction is gone, and retries.
                let Ok(seats) = two.get_for_update("seats".to_owned()).await else {
                    two.rollback().await.unwrap();
                    continue;
                };
                two.put("seats".to_owned(), "7").await.unwrap();
                two.commit().await.unwrap();
                return seats;
            }
        }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!waiting.is_finished(), "the key is held");
    one.rollback().await.unwrap();
    assert_eq!(waiting.await.unwrap(), seats);
    let mut again = client.begin_pessimistic().await.unwrap();
    again.insert("seats".to_owned(), "1").await.unwrap_err();
    again.rollback().await.unwrap();
}

/// Keyspaces isolate identical keys from each other, for raw and transactional clients.
#[tokio::test(flavor = "multi_thread")]
async fn keyspaces_are_isolated() {
    use tikv_client::{BoundRange, TransactionClient, TransactionOptions};
    let cluster = Cluster::start(&[]);
    let made = &cluster.ctl(&["keyspace", "create", "tenant"])[0];
    assert_eq!(
        (&made["id"], &made["state"]),
        (&1.into(), &"ENABLED".into())
    );
    let names = [None, Some("tenant")];
    let config = |name: Option<&str>| match name {
        Some(name) => Config::default().with_keyspace(name),
        None => Config::default().with_default_keyspace(),
    };
    let endpoints = || cluster.endpoints.clone();
    let (mut raw, mut transactional) = (Vec::new(), Vec::new());
    for name in names {
        let client = RawClient::new_with_config(endpoints(), config(name)).await;
        raw.push(client.unwrap());
        let client = TransactionClient::new_with_config(endpoints(), config(name)).await;
        transactional.push(client.unwrap());
    }
    for (client, value) in raw.iter().zip(["default", "tenant"]) {
        for key in ["", "a", "b"] {
            client.put(key.to_owned(), value).await.unwrap();
        }
    }
    for (client, value) in transactional.iter().zip(["default", "tenant"]) {
        let options = TransactionOptions::new_pessimistic();
        let mut transaction = client.begin_with_options(options).await.unwrap();
        transaction.put("a".to_owned(), value).await.unwrap();
        transaction.commit().await.unwrap();
    }
    for (number, value) in ["default", "tenant"].into_iter().enumerate() {
        let all = BoundRange::from("".to_owned()..="b".to_owned());
        let found = raw[number].scan(all.clone(), 100).await.unwrap();
        let values: Vec<_> = found.iter().map(|pair| pair.value().clone()).collect();
        assert_eq!(values, [value.as_bytes(); 3]);
        let options = TransactionOptions::new_optimistic().read_only();
        let mut look = transactional[number].begin_with_options(options).await;
        let found = look.as_mut().unwrap().scan(all, 100).await.unwrap();
        let values: Vec<_> = found.map(|pair| pair.value().clone()).collect();
        assert_eq!(values, [value.as_bytes()]);
    }
    let error = cluster.yadkv(&["ctl", "--pd", &cluster.pd(), "keyspace", "create", "tenant"]);
    assert!(!error.status.success());
    let listed = cluster.ctl(&["keyspace"]);
    let listed: Vec<_> = listed.iter().map(|row| row["name"].clone()).collect();
    assert_eq!(listed, ["DEFAULT", "tenant"]);
    let disabled = &cluster.ctl(&["keyspace", "disable", "tenant"])[0];
    assert_eq!(disabled["state"], "DISABLED");
    let refused = RawClient::new_with_config(endpoints(), config(Some("tenant"))).await;
    assert!(refused.is_err(), "PD must reject a disabled keyspace");
    cluster.ctl(&["keyspace", "enable", "tenant"]);
    let again = RawClient::new_with_config(endpoints(), config(Some("tenant"))).await;
    assert!(again.is_ok());
}

/// An async-commit transaction is committed once all its keys are prewritten. The Rust client cannot resolve such locks when it
/// reads, so the store resolves them after the primary's TTL.
#[tokio::test(flavor = "multi_thread")]
async fn the_async_commit_of_a_dead_client_is_visible_after_its_ttl() {
    use tikv_client::{Backoff, RetryOptions, TransactionClient, TransactionOptions};
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    let boundary = yadkv_test_kit::txn_split_key("c");
    cluster.run(&["ctl", "--pd", &pd, "region", "split", &boundary]);
    let config = || Config::default().with_default_keyspace();
    let endpoints = || cluster.endpoints.clone();
    let reader = TransactionClient::new_with_config(endpoints(), config());
    let reader = reader.await.unwrap();
    let (mut slowest, mut left) = (Duration::ZERO, 0);
    for round in 0..4 {
        let (endpoints, config) = (endpoints(), config());
        let dies = std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            let committed = runtime.block_on(async {
                let client = TransactionClient::new_with_config(endpoints, config);
                let options = TransactionOptions::new_optimistic().use_async_commit();
                let started = client.await.unwrap().begin_with_options(options).await;
                let mut transaction = started.unwrap();
                for key in ["a", "q"] {
                    let value = round.to_string();
                    transaction.put(key.to_owned(), value).await.unwrap();
                }
                transaction.commit().await.unwrap()
            });
            // Cancel the background commit of the locks.
            runtime.shutdown_background();
            committed
        });
        assert!(
            dies.join().unwrap().is_some(),
            "the commit was acknowledged"
        );
        left += usize::from(cluster.run(&["ctl", "--pd", &pd, "locks"]) != "no locks\n");
        let started = Instant::now();
        // The default lock backoff ends after 1.5 s, which is before the TTL of 3 s.
        let retries = RetryOptions {
            lock_backoff: Backoff::no_jitter_backoff(2, 500, 100),
            ..RetryOptions::default_optimistic()
        };
        let options = TransactionOptions::new_optimistic().retry_options(retries);
        let options = options.read_only();
        let mut look = reader.begin_with_options(options).await.unwrap();
        for key in ["a", "q"] {
            let found = look.get(key.to_owned()).await.unwrap();
            assert_eq!(found, Some(round.to_string().into_bytes()), "{key}");
        }
        slowest = slowest.max(started.elapsed());
    }
    println!("{left} of 4 left locks, the slowest reader waited {slowest:?}");
    assert!(left > 0, "no client died in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_rejected_if_raw_owns_api_v1() {
    use tikv_client::{TransactionClient, TransactionOptions};
    let cluster = Cluster::start(&[]);
    let raw = RawClient::new(cluster.endpoints.clone()).await.unwrap();
    raw.put("a".to_owned(), "1").await.unwrap();
    let client = TransactionClient::new(cluster.endpoints.clone());
    let client = client.await.unwrap();
    let started = client.begin_with_options(TransactionOptions::new_optimistic());
    let mut transaction = started.await.unwrap();
    transaction.put("b".to_owned(), "2").await.unwrap();
    let denied = transaction.commit().await.unwrap_err().to_string();
    assert!(denied.contains("belongs to raw calls"), "{denied}");
    let _ = transaction.rollback().await;
    assert_eq!(raw.get("a".to_owned()).await.unwrap(), Some(b"1".to_vec()));
}

#[tokio::test]
async fn the_client_works_over_tls() {
    let cluster = Cluster::start_with(Setup {
        tls: true,
        ..Setup::default()
    });
    let files = cluster.certificates.as_ref().unwrap().files("client");
    let (cert, key) = files.identity.unwrap();
    cluster.command("raw put a 1").unwrap();
    let config = Config::default().with_default_keyspace();
    let config = config.with_security(files.ca, cert, key);
    let client = RawClient::new_with_config(cluster.endpoints.clone(), config).await;
    let client = client.unwrap();
    assert_eq!(client.get("a".to_owned()).await.unwrap().unwrap(), b"1");
    client.put("b".to_owned(), "2").await.unwrap();
    assert_eq!(cluster.command("raw get b").unwrap(), "2\n");
}

/// The client has cached one region before the splits.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_follows_splits_under_load() {
    let cluster = Cluster::start(&[
        "schedule.balance_leaders=false",
        "schedule.balance_load=false",
    ]);
    let user = |number: u64| format!("user{number:016}");
    let options = Options {
        api: Api::V1,
        ..Options::default()
    };
    let sdk = Client::connect(cluster.endpoints.clone(), options)
        .await
        .unwrap();
    let load = Load::start(&sdk.raw(), 16, |writer, number| {
        format!("user{:016}-{writer}", number * 50)
    });
    let client = RawClient::new(cluster.endpoints.clone()).await.unwrap();
    client.put("user-published".to_owned(), "1").await.unwrap();
    for number in [5000, 2500, 7500] {
        load.wait_for_progress(100, "before a split");
        sdk.admin()
            .split_regions([user(number).into()], None)
            .await
            .unwrap();
        let value = client.get("user-published".to_owned()).await.unwrap();
        assert_eq!(value, Some(b"1".to_vec()));
    }
    let many = (1..100).map(|number| user(number * 100 + 7).into());
    sdk.admin().split_regions(many, None).await.unwrap();
    load.wait_for_progress(3200, "after the splits");
    load.stop().await;
    let scanned = client.scan(user(0)..user(9999), 10_000).await.unwrap();
    let own = sdk
        .raw()
        .scan_all(user(0), user(9999), Default::default())
        .await;
    assert_eq!(scanned.len(), own.unwrap().len());
}
