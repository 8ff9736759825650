//! Grants on keys: open connections, watches, backups, region boundaries and restarts.

use crate::access::{TIMEOUT, assert_fails};
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;
use yadkv_client::{Client, Error, Isolation, ScanOptions, TransactionError};
use yadkv_proto::kvrpcpb::RawGetRequest;
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_proto::watchpb::WatchRequest;
use yadkv_proto::watchpb::watch_client::WatchClient;
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::eventually;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::{locate, split_at};

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_reaches_open_connections_and_watches_and_outlasts_pd() {
    let grant = "app write --keyspace shop --prefix a/";
    let mut cluster = Secured::start(
        &[],
        &[
            "keyspace create shop",
            &format!("access grant {grant}"),
            "access grant keeper read --keyspace shop",
        ],
    );
    let (app, keeper) = (
        cluster.connect("app", "shop").await,
        cluster.connect("keeper", "shop").await,
    );
    let (raw, lacks_write) = (app.raw(), "lacks the write role in keyspace shop");
    raw.put("a/1", "one").await.unwrap();
    assert!(matches!(
        raw.put("b/1", "one").await,
        Err(Error::Refused { .. })
    ));
    assert_fails(keeper.raw().delete("a/1").await, lacks_write);
    assert_fails(
        cluster
            .connect("app", "DEFAULT")
            .await
            .raw()
            .get("a/1")
            .await,
        "lacks the read role in the keyspace with the id 0",
    );
    let scan = async |end| {
        raw.scan("a/", end, ScanOptions::default())
            .try_collect::<Vec<_>>()
            .await
    };
    assert_eq!(scan("a0").await.unwrap().len(), 1);
    assert_fails(scan("").await, "for the key \"a0\"");

    assert_fails(raw.watch("", "").await.map(drop), "lacks the read role");
    let mut watch = raw.watch("a/", "a0").await.unwrap();
    let mut service = WatchClient::new(cluster.channel("app", cluster.stores[0].address()));
    let request = |prefix: &'static str| WatchRequest {
        keyspace: "shop".into(),
        prefix: prefix.into(),
        ..Default::default()
    };
    assert_fails(service.watch(request("a")).await, "lacks the read role");
    let mut stream = service.watch(request("a/")).await.unwrap().into_inner();
    raw.put("a/2", "two").await.unwrap();
    while stream.message().await.unwrap().unwrap().events.is_empty() {}

    let revoked = cluster.admin(&format!("access revoke {grant}"));
    assert_eq!(revoked[0]["unconfirmed"], serde_json::json!([]));
    // Without a grant, the client is no longer told the keyspace's name.
    assert_fails(
        raw.put("a/1", "late").await,
        "lacks the write role in the keyspace with the id 1",
    );
    cluster
        .connect(NODE, "shop")
        .await
        .raw()
        .put("a/3", "secret")
        .await
        .unwrap();
    let events = Vec::from_iter(
        watch
            .by_ref()
            .collect::<Vec<_>>()
            .await
            .iter()
            .map(|event| format!("{event:?}")),
    );
    assert!(
        events.last().unwrap().contains("lacks the read role")
            && !events.concat().contains("secret"),
        "{events:?}"
    );
    let refusal = loop {
        match stream.message().await {
            Ok(response) => assert!(!format!("{:?}", response.unwrap()).contains("secret")),
            Err(status) => break status,
        }
    };
    assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
    check_restarts(&mut cluster, &keeper).await;
}

/// A store that is down is named, and one that restarts without PD still has the policy.
async fn check_restarts(cluster: &mut Secured, keeper: &Client) {
    let id = cluster.store_id(0);
    cluster.stores[0].kill();
    assert_eq!(
        cluster.admin("access grant other operator")[0]["unconfirmed"],
        serde_json::json!([format!("store {id}")])
    );
    assert_eq!(keeper.raw().get("a/1").await.unwrap().unwrap(), "one");
    cluster.pds.iter_mut().for_each(|pd| pd.kill());
    cluster.stores[0].start();
    let mut store = TikvClient::new(cluster.channel("app", cluster.stores[0].address()));
    let get = async || store.raw_get(RawGetRequest::default()).await.ok();
    let response = wait_for("the store serves", get).await.into_inner();
    assert!(
        response
            .region_error
            .unwrap()
            .message
            .contains("lacks the read role")
    );

    // So does a PD that is rebuilt from the stores.
    let stores = Vec::from_iter(cluster.stores.iter().map(|store| store.address())).join(",");
    let (address, folder) = (
        cluster.endpoints[0].clone(),
        cluster.folder.path().join("rebuilt"),
    );
    let command = [
        "pd",
        "--addr",
        &address,
        "--data-dir",
        folder.to_str().unwrap(),
        "--recover",
        "--stores",
        &stores,
    ];
    cluster.pds[0].set_command(command.map(String::from).into());
    cluster.pds[0].start();
    cluster.endpoints.truncate(1);
    let policy = eventually("the new PD serves", TIMEOUT, || cluster.rows(&["access"])).remove(0);
    assert_eq!(
        (&policy["mode"], &policy["grants"][0]["principal"]),
        (&"enforce".into(), &"keeper".into())
    );
    assert_fails(
        cluster.run_as("keeper", "ctl store"),
        "lacks the operator role",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_with_a_foreign_key_is_refused_whatever_its_size() {
    let grant = "access grant app write --keyspace shop --prefix a/";
    let cluster = Secured::start(&[], &["keyspace create shop", grant]);
    let client = cluster.connect("app", "shop").await.transactions();
    let client = client.with_isolation(Isolation::Serializable);
    // The large transaction has locked its primary key when the refusal arrives.
    for keys in [1, 300] {
        let transaction = client.begin().await.unwrap();
        for number in 0..keys {
            transaction.put(format!("a/{keys}/{number}"), "1").unwrap();
        }
        transaction.put("b/foreign", "1").unwrap();
        let result = transaction.commit().await;
        let is_refused = matches!(result, Err(TransactionError::Client(Error::Refused { .. })));
        assert!(is_refused, "{keys} keys: {result:?}");
        assert_eq!(client.wait_for_background(TIMEOUT).await, Ok(()));
        assert_eq!(cluster.run_as(NODE, "ctl locks").unwrap(), "no locks\n");
    }

    // A validation stays within the grant, and finds nothing of the refused transactions.
    let written = client.retry(|transaction| async move {
        let scan = transaction.scan("a/", "a0", ScanOptions::default());
        let pairs: Vec<_> = scan.try_collect().await?;
        transaction.put("a/count", pairs.len().to_string())?;
        Ok(pairs.len())
    });
    assert_eq!(written.await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_needs_no_write_grant_for_a_key_it_reads_and_only_an_admin_sees_contended_keys() {
    let commands = [
        "keyspace create shop",
        "access grant app write --keyspace shop --prefix a/",
        "access grant app read --keyspace shop",
        "access grant pricer write --keyspace shop",
        "access grant watcher operator",
    ];
    let cluster = Secured::start(&[], &commands);
    let pricer = &cluster.connect("pricer", "shop").await.transactions();
    let client = cluster.connect("app", "shop").await.transactions();
    let client = client.with_isolation(Isolation::Serializable);
    let mut attempts = 0;
    let copy = |transaction: yadkv_client::Transaction| {
        attempts += 1;
        let is_first = attempts == 1;
        async move {
            let price = transaction.get("price").await?;
            if is_first {
                // Of two writers that have read, the second gets a conflict.
                let writers = [pricer.begin().await?, pricer.begin().await?];
                for writer in &writers {
                    writer.get("price").await?;
                    writer.put("price", "2")?;
                }
                for (index, writer) in writers.into_iter().enumerate() {
                    assert_eq!(writer.commit().await.is_ok(), index == 0);
                }
            }
            transaction.put("a/copy", price.unwrap_or_default())
        }
    };
    client.retry(copy).await.unwrap();

    let rows = cluster.admin("contention");
    let price = rows.iter().find(|row| row["key"] == "price").unwrap();
    assert_eq!(
        (&price["keyspace"], &price["conflicts"]),
        (&"shop".into(), &1.into())
    );
    let hidden = cluster.run_as("watcher", "ctl contention").unwrap();
    assert!(
        hidden.contains("hidden") && !hidden.contains("price"),
        "{hidden}"
    );
    assert_fails(
        cluster.run_as("app", "ctl contention"),
        "lacks the operator role",
    );

    assert_eq!(client.get("a/copy").await.unwrap().unwrap(), "2");
    assert_eq!(client.wait_for_background(TIMEOUT).await, Ok(()));
    assert_eq!(cluster.run_as(NODE, "ctl locks").unwrap(), "no locks\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_backs_up_and_restores_only_its_own_keyspace() {
    let commands = [
        "keyspace create shop",
        "access grant app write --keyspace shop",
        "access grant app barrier",
        "access grant reader read --keyspace shop",
        "access grant reader barrier",
        "access grant watcher operator",
    ];
    let cluster = Secured::start(&[], &commands);
    let [own, all] =
        ["own", "all"].map(|name| cluster.folder.path().join(name).display().to_string());
    let run = |principal, command: &str| cluster.run_as(principal, command);
    run("app", "raw put --keyspace shop key raw").unwrap();
    run("app", "txn put --keyspace shop key transactional").unwrap();
    run(
        "reader",
        &format!("backup create --local --to {own} --keyspace shop"),
    )
    .unwrap();
    assert_fails(
        run(
            "reader",
            &format!("backup create --local --to {own} --keyspace DEFAULT"),
        ),
        "DEFAULT",
    );
    assert_fails(
        run("app", "backup create --to nightly --keyspace shop"),
        "only an admin",
    );

    run("app", "raw put --keyspace shop key changed").unwrap();
    let restore = format!("restore --local --from {own} --keyspace shop --replace");
    assert_fails(run("reader", &restore), "need the write role");
    run("app", &restore).unwrap();
    assert_eq!(
        run("reader", "raw get --keyspace shop key").unwrap(),
        "raw\n"
    );
    assert_eq!(
        run("reader", "txn get --keyspace shop key").unwrap(),
        "transactional\n"
    );
    assert_fails(
        run("app", &format!("{restore} --into DEFAULT")),
        "access refused",
    );
    run(NODE, &format!("backup create --local --to {all}")).unwrap();
    let jobs = |principal| {
        run(principal, "backup status --json")
            .unwrap()
            .lines()
            .count()
    };
    assert!(
        jobs("stranger") == 0 && jobs("app") < jobs("watcher") && jobs("watcher") == jobs(NODE)
    );

    // Region boundaries are keys, which other tenants and operators do not see.
    let node = cluster.connect(NODE, "DEFAULT").await;
    split_at(&node.admin(), "secret").await;
    let (region, _) = locate(&node.admin(), "secret").await;
    let seen = async |principal| {
        let admin = cluster.connect(principal, "shop").await.admin();
        format!(
            "{:?} {:?}",
            admin.regions("", 100).await.unwrap(),
            admin.region_by_id(region.id).await.unwrap()
        )
    };
    // The first four bytes of the key share a group of the encoding with the keyspace prefix.
    // The bytes of "secr".
    let hexadecimal = "73656372";
    assert!(seen(NODE).await.contains("secr") && !seen("app").await.contains("secr"));
    for address in &cluster.endpoints {
        for path in ["regions", "map"] {
            let request = format!("GET /pd/api/v1/{path}");
            let page =
                async |principal| http(&cluster.tls(Some(principal)), address, &request, "").await;
            wait_for("the split is shown", async || {
                page(NODE).await.1.contains(hexadecimal).then_some(())
            })
            .await;
            let (code, redacted) = page("watcher").await;
            assert!(code == 200 && !redacted.contains(hexadecimal), "{redacted}");
        }
    }
    for command in [
        "cluster",
        "store",
        "region",
        "member",
        "keyspace",
        "keyspace quota",
        "gc",
        "rule",
        "watch",
        "operator list",
    ] {
        run("watcher", &format!("ctl {command}")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_for_ranges_queues_and_leases_stay_within_a_prefix() {
    let grants = [
        "keyspace create shop",
        "access grant app write --keyspace shop --prefix a/",
        "access grant app read --keyspace shop --prefix b/",
    ];
    let cluster = Secured::start(&[], &grants);
    let owner = cluster.connect(NODE, "shop").await.transactions();
    let keys = ["a/1", "b/1", "c/1"];
    owner
        .run(async |transaction| keys.iter().try_for_each(|key| transaction.put(key, "1")))
        .await
        .unwrap();
    let app = cluster.connect("app", "shop").await.transactions();
    let job = app
        .run(async |transaction| transaction.scan_skip_locked("a/", 9).await)
        .await;
    assert_eq!(job.unwrap().len(), 1);
    app.acquire_lease("a/leader", "", Duration::from_secs(10))
        .await
        .unwrap()
        .release()
        .await
        .unwrap();

    assert_fails(app.delete_prefix("b/").await, "lacks the write role");
    assert_fails(app.delete_range("a/", "").await, "lacks the write role");
    assert_fails(app.estimate_size("c/", "c0").await, "lacks the read role");
    app.delete_prefix("a/").await.unwrap();
    let left = owner
        .run(async |transaction| transaction.batch_get(keys).await)
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(left.iter().map(Option::is_some)),
        [false, true, true]
    );
}
