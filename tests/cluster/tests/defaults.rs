//! With default options, the obvious use of the SDK gives the right result.

use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_client::{
    Api, Client, Options, Transaction, TransactionClient, TransactionError, TransactionResult,
};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::shared_cluster::OwnKeyspace;
use yadkv_test_kit::{assert_has, eventually};

fn options(keyspace: &OwnKeyspace) -> Options {
    Options {
        api: Api::V2 {
            keyspace: keyspace.name.into(),
        },
        ..Options::default()
    }
}

async fn put(client: &TransactionClient, key: &'static str, value: &'static str) {
    let work = |transaction: Transaction| async move { transaction.put(key, value) };
    client.retry(work).await.unwrap();
}

/// Loses the first response to an executed request, after `meanwhile` has run.
struct LosesResponse {
    inner: GrpcRuntime,
    meanwhile: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
}

impl Wrapper for LosesResponse {
    fn inner(&self) -> &dyn Runtime {
        &self.inner
    }

    fn call_store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let (sent, meanwhile) = (
            self.inner.store(address, request, timeout),
            self.meanwhile.clone(),
        );
        Box::pin(async move {
            let response = sent.await?;
            let is_executed = response.region_error().is_none();
            let Some(meanwhile) = meanwhile.lock().unwrap().take_if(|_| is_executed) else {
                return Ok(response);
            };
            meanwhile.await;
            Err(CallError::Lost("the connection broke".into()))
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_is_sent_again_does_not_undo_a_later_swap() {
    let keyspace = OwnKeyspace::create("resent");
    let other = keyspace.connect().await.raw();
    let swap = async move {
        let swap = other.compare_and_swap("k", Some("first".into()), "second");
        assert!(swap.await.unwrap().swapped);
    };
    let runtime = Arc::new(LosesResponse {
        inner: GrpcRuntime::new(Tls::off()),
        meanwhile: Arc::new(Mutex::new(Some(swap.boxed()))),
    });
    let client = Client::connect_with(runtime, &keyspace.cluster.endpoints, options(&keyspace));
    let raw = client.await.unwrap().raw();
    raw.put("k", "first").await.unwrap();
    assert_eq!(raw.get("k").await.unwrap().unwrap(), "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_stays_whatever_is_written_later() {
    let keyspace = OwnKeyspace::create("checks");
    let client = keyspace.connect().await.transactions();
    put(&client, "paid", "done").await;
    let exists = Err(TransactionError::AlreadyExists { key: "paid".into() });
    let missing = Err(TransactionError::NotFound { key: "none".into() });
    type Writes = fn(&Transaction) -> TransactionResult<()>;
    let cases: [(Writes, &TransactionResult<()>); 5] = [
        (
            |one| one.insert("paid", "pending").and(one.put("paid", "again")),
            &exists,
        ),
        (
            |one| one.insert("paid", "pending").and(one.delete("paid")),
            &exists,
        ),
        (
            |one| {
                one.insert("paid", "pending")
                    .and(one.delete_existing("paid"))
            },
            &exists,
        ),
        (
            |one| one.delete_existing("none").and(one.put("none", "new")),
            &missing,
        ),
        (
            |one| one.delete_existing("none").and(one.insert("none", "new")),
            &missing,
        ),
    ];
    for (number, (writes, expected)) in cases.into_iter().enumerate() {
        let result = client.retry(|transaction| async move { writes(&transaction) });
        assert_eq!(&result.await, expected, "case {number}");
    }
    assert_eq!(client.get("paid").await.unwrap().unwrap(), "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_key_reads_as_its_locked_value() {
    let keyspace = OwnKeyspace::create("locked-reads");
    let client = keyspace.connect().await.transactions();
    let transaction = client.begin().await.unwrap();
    transaction.start().await.unwrap();
    put(&client, "count", "1").await;
    transaction.lock_for_update(["count"]).await.unwrap();
    assert_eq!(transaction.get("count").await.unwrap(), Some("1".into()));
    transaction.put("count", "2").unwrap();
    transaction.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_scan_follows_its_transaction() {
    let keyspace = OwnKeyspace::create("open-scan");
    let client = keyspace.connect().await.transactions();
    for key in ["a", "c", "e", "g"] {
        put(&client, key, "old").await;
    }
    let transaction = client.begin().await.unwrap();
    let mut scan = transaction.scan("a", "z", Default::default());
    assert_eq!(scan.try_next().await.unwrap().unwrap().key, "a");
    transaction.put("b", "created").unwrap();
    transaction.delete("c").unwrap();
    transaction.put("e", "credited").unwrap();
    let next = scan.try_next().await.unwrap().unwrap();
    assert_eq!((next.key, next.value), ("e".into(), "credited".into()));
    transaction.commit().await.unwrap();
    assert_has(
        &scan.try_next().await.unwrap_err().to_string(),
        &["has ended"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_savepoint_of_another_transaction_fails_the_commit() {
    let keyspace = OwnKeyspace::create("savepoint");
    let client = keyspace.connect().await.transactions();
    let foreign = client.begin().await.unwrap().savepoint();
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "mine").unwrap();
    transaction.roll_back_to(foreign);
    let error = transaction.commit().await.unwrap_err().to_string();
    assert_has(&error, &["a savepoint of another transaction"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_https_address_is_never_used_in_plain_text() {
    let keyspace = OwnKeyspace::create("https");
    let url = format!("https://{}", keyspace.cluster.endpoints[0]);
    let connected = Client::connect([&url], options(&keyspace)).await;
    assert_has(&connected.err().unwrap().to_string(), &[&url, "needs TLS"]);
    let output = std::process::Command::new(yadkv_test_kit::binary())
        .args(["ctl", "cluster", "--pd", &url])
        .output()
        .unwrap();
    assert!(!output.status.success());
    assert_has(
        &String::from_utf8_lossy(&output.stderr),
        &[&url, "--tls-ca"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_two_doctors_leaves() {
    let keyspace = OwnKeyspace::create("doctors");
    let client = keyspace.connect().await.transactions();
    put(&client, "ada", "on call").await;
    put(&client, "bob", "on call").await;
    let (ada, bob) = (client.begin().await.unwrap(), client.begin().await.unwrap());
    for (transaction, own, other) in [(&ada, "ada", "bob"), (&bob, "bob", "ada")] {
        assert!(transaction.get(other).await.unwrap().is_some());
        transaction.delete(own).unwrap();
    }
    ada.commit().await.unwrap();
    assert_eq!(
        bob.commit().await,
        Err(TransactionError::Conflict { key: "ada".into() })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_holder_is_named_by_its_waiter_and_not_listed_as_expired() {
    let keyspace = OwnKeyspace::create("holder");
    let holder = keyspace
        .connect()
        .await
        .transactions()
        .begin()
        .await
        .unwrap();
    holder
        .lock_for_update(["primary", "secondary"])
        .await
        .unwrap();
    let (start, locked) = (holder.start().await.unwrap().version(), Instant::now());
    let impatient = Options {
        timeout: Duration::from_millis(3500),
        ..options(&keyspace)
    };
    let client = Client::connect(&keyspace.cluster.endpoints, impatient);
    let waiter = client.await.unwrap().transactions().begin().await.unwrap();
    let error = waiter.lock_for_update(["secondary"]).await.unwrap_err();

    // Only the primary lock gets heartbeats, and the other one's own TTL is 3 s.
    eventually("that TTL is over", TIMEOUT, || {
        (locked.elapsed() > Duration::from_secs(4)).then_some(())
    });
    let locks = keyspace
        .cluster
        .ctl(&["locks", "--keyspace", keyspace.name]);
    let is_alive = |lock: &serde_json::Value| lock["seconds_left"].as_f64() > Some(0.0);
    assert!(
        locks.len() == 2 && locks.iter().all(is_alive),
        "{locks:?}, {error}"
    );
    assert_has(&error.to_string(), &["\"secondary\"", &start.to_string()]);
}
