//! Slow links, long calls and more requests than a store can serve cost time, and no repeated work.

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::transport::Channel;
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_client::{Client, Options, ScanOptions};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::network::CLIENT;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, eventually, presplit_setting, random_value};

/// Delays the stores' responses, and records the requests that no store has refused.
struct Detour {
    inner: Arc<GrpcRuntime>,
    delay: Duration,
    /// A request is in here from when it is sent, so an abandoned one counts too.
    sent: Arc<Mutex<BTreeMap<&'static str, usize>>>,
}

impl Detour {
    fn new(delay: Duration) -> Arc<Self> {
        Arc::new(Self {
            inner: Arc::new(GrpcRuntime::new(Tls::off())),
            delay,
            sent: Arc::default(),
        })
    }

    fn sent(&self, name: &str) -> usize {
        self.sent.lock().unwrap()[name]
    }
}

impl Wrapper for Detour {
    fn inner(&self) -> &dyn Runtime {
        &*self.inner
    }

    fn loses_no_calls(&self) -> bool {
        true
    }

    fn call_store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let (name, sent, delay) = (request.name(), self.sent.clone(), self.delay);
        *sent.lock().unwrap().entry(name).or_default() += 1;
        let call = self.inner.store(address, request, timeout);
        async move {
            let response = call.await?;
            tokio::time::sleep(delay).await;
            if response.region_error().is_some() {
                *sent.lock().unwrap().entry(name).or_default() -= 1;
            }
            Ok(response)
        }
        .boxed()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_and_an_import_cross_a_slow_link_once() {
    const VALUE_BYTES: usize = 4 << 20;
    const RECORDS: usize = 8000;
    let cluster = Cluster::start_with_proxies(&["schedule.balance_leaders=false"]);
    let network = cluster.network.clone().unwrap();
    let raw = connect(&cluster).await.raw();
    raw.put("large", "").await.unwrap();
    network.slow_down(CLIENT);

    let value = Bytes::from(random_value(1, VALUE_BYTES));
    raw.put("large", value.clone()).await.unwrap();
    assert!(raw.get("large").await.unwrap() == Some(value));
    let carried = network.carried(CLIENT);
    assert!(carried < 2 * VALUE_BYTES * 11 / 10, "{carried} bytes");

    let line = |number| format!("record/{number:04}\t{number:01000}\n");
    let records = String::from_iter((0..RECORDS).map(line));
    let file = cluster.folder.path().join("records");
    std::fs::write(&file, &records).unwrap();
    let file = file.to_str().unwrap();
    cluster.run(&["raw", "--pd", &cluster.pd(), "import", file]);
    let carried = network.carried(CLIENT) - carried;
    assert!(carried < records.len() * 11 / 10, "{carried} bytes");
    let imported = raw.checksum("record/", "record0").await.unwrap();
    assert_eq!(imported.total_kvs, RECORDS as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_cross_a_slow_link_once() {
    const REGIONS: u8 = 4;
    const REGION_MIB: u8 = 8;
    let regions = presplit_setting(REGIONS.into());
    let mut cluster = Cluster::start_with_proxies(&[&regions, "schedule.balance_data=false"]);
    let network = cluster.network.clone().unwrap();
    let raw = connect(&cluster).await.raw();
    for number in 0..REGIONS * REGION_MIB {
        let key = vec![number * (u8::MAX / (REGIONS * REGION_MIB) + 1), 1];
        let value = random_value(number.into(), 1 << 20);
        raw.put(key, value).await.unwrap();
    }
    network.slow_down("store-3");
    cluster.add_store();
    let leaving = cluster.store_id(0).to_string();
    // PD refuses the removal until the new store has joined.
    eventually("the removal begins", Duration::from_secs(60), || {
        cluster.rows(&["store", "remove", &leaving])
    });
    eventually("the store has left", Duration::from_secs(180), || {
        cluster.stores[0].has_exited().then_some(())
    });
    let stored = usize::from(REGIONS * REGION_MIB) << 20;
    let carried = network.carried("store-3");
    assert!(
        (stored..stored * 11 / 10).contains(&carried),
        "{carried} bytes"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_cancelled_while_a_server_stalls_fail_no_other_call() {
    let cluster = Cluster::start(&[]);
    for server in [&cluster.pds[0], &cluster.stores[0]] {
        let channel = Channel::from_shared(format!("http://{}", server.address())).unwrap();
        let connection = Etcd::over(channel.connect().await.unwrap());
        let check = || connection.call::<()>("/grpc.health.v1.Health/Check", ());
        check().await.unwrap();

        server.signal(Signal::STOP);
        let cancel_many = async {
            let hasty = |_| tokio::time::timeout(Duration::from_millis(300), check());
            join_all((0..100).map(hasty)).await;
            // This call's timeout lets the cancellations leave the client.
            let _ = hasty(0).await;
            server.signal(Signal::CONT);
        };
        let (patient, ()) = tokio::join!(check(), cancel_many);
        patient.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_million_keys_commit_in_one_transaction() {
    const KEYS: usize = 1_000_000;
    let cluster = Cluster::start(&[]);
    let transactions = connect(&cluster).await.transactions();
    let key = |number: usize| format!("{number:07}");
    let transaction = transactions.begin().await.unwrap();
    for number in 0..KEYS {
        transaction.put(key(number), "1").unwrap();
    }
    transaction.commit().await.unwrap();
    for number in (0..KEYS).step_by(99_999).chain([KEYS - 1]) {
        assert_eq!(transactions.get(key(number)).await.unwrap().unwrap(), "1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_advances_outlasts_its_timeout() {
    const KEYS: usize = 16 * 1024;
    let cluster = Cluster::start(&[]);
    // The 16 prewrites take at least 6.4 s.
    let runtime = Detour::new(Duration::from_millis(400));
    let options = Options {
        timeout: Duration::from_secs(6),
        ..Options::default()
    };
    let client = Client::connect_with(runtime, &cluster.endpoints, options);
    let transaction = client.await.unwrap().transactions().begin().await.unwrap();
    for number in 0..KEYS {
        transaction.put(format!("{number:05}"), "1").unwrap();
    }
    transaction.commit().await.unwrap();
    let last = format!("{:05}", KEYS - 1);
    let found = connect(&cluster).await.transactions().get(last).await;
    assert_eq!(found.unwrap().unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_scans_is_refused_in_part_and_each_is_served_once() {
    const SCANS: usize = 600;
    const KEYS: usize = 1000;
    let cluster = Cluster::start(&["store.scan_threads=1"]);
    cluster.wait_for_leader_balance();
    let runtime = Detour::new(Duration::ZERO);
    // A first attempt may wait for a thread for 25 ms.
    let options = Options {
        attempt_timeout: Duration::from_millis(200),
        timeout: Duration::from_secs(120),
        ..Options::default()
    };
    let client = Client::connect_with(runtime.clone(), &cluster.endpoints, options);
    let raw = client.await.unwrap().raw();
    let pairs = (0..KEYS).map(|number| (format!("k{number:04}"), "value"));
    raw.batch_put(pairs).await.unwrap();

    let options = ScanOptions {
        limit: Some(KEYS),
        ..ScanOptions::default()
    };
    let scans = (0..SCANS).map(|_| raw.scan_all("k", "l", options));
    for found in join_all(scans).await {
        assert_eq!(found.unwrap().len(), KEYS);
    }
    assert_eq!(runtime.sent("RawScan"), SCANS);
    let refused = cluster.metric("yadkv_store_request_errors_total{kind=\"server_is_busy\"}");
    assert!(refused > Some(0.0), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn trimming_a_log_by_ranges_takes_no_memory() {
    const TRIMS: usize = 12_000;
    const MEMORY_MIB: f64 = 128.0;
    let cluster = Cluster::start(&[&format!("store.memory={MEMORY_MIB}MiB")]);
    let raw = &connect(&cluster).await.raw();
    let key = |number: usize| format!("log/{number:06}");
    let entries = (0..=TRIMS).map(|number| (key(number), "entry"));
    raw.batch_put(entries).await.unwrap();
    raw.put("other", "1").await.unwrap();

    let trim = async |cursor| raw.delete_range("log/", key(cursor)).await.unwrap();
    stream::iter(1..=TRIMS).for_each_concurrent(32, trim).await;
    assert_eq!(raw.get("other").await.unwrap().unwrap(), "1");
    let left = raw.scan_all("log/", "log0", ScanOptions::default()).await;
    let keys = Vec::from_iter(left.unwrap().into_iter().map(|pair| pair.key));
    assert_eq!(keys, [key(TRIMS)]);
    for store in &cluster.stores {
        let resident = store.id().and_then(resident_mib).unwrap();
        assert!(resident < MEMORY_MIB + 128.0, "{resident} MiB");
    }
}
