//! Slow links, long calls and more requests than a store can serve cost time, and no repeated work.

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_client::wrapper::Wrapper;
use yadkv_client::{Client, Options, ScanOptions};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, random_value};

/// 10 Mbit/s.
const LINK_BYTES_PER_SECOND: f64 = 1_250_000.0;

/// Reaches each store through a proxy or after a delay, and records the requests that no store has refused.
struct Detour {
    inner: Arc<GrpcRuntime>,
    proxies: BTreeMap<String, String>,
    delay: Duration,
    /// A request is in here from when it is sent, so an abandoned one counts too.
    sent: Arc<Mutex<BTreeMap<&'static str, usize>>>,
}

impl Detour {
    fn new(proxies: BTreeMap<String, String>, delay: Duration) -> Arc<Self> {
        Arc::new(Self {
            inner: Arc::new(GrpcRuntime::new(Tls::off())),
            proxies,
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
        let address = self.proxies.get(address).map_or(address, |proxy| proxy);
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

/// Returns the address of a proxy that is as slow as the link in each direction.
async fn slow_link(to: String) -> String {
    async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(bytes @ 1..) = from.read(&mut buffer).await
            && to.write_all(&buffer[..bytes]).await.is_ok()
        {
            let seconds = bytes as f64 / LINK_BYTES_PER_SECOND;
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (from_client, to_client) = client.into_split();
            let (from_store, to_store) = TcpStream::connect(&to).await.unwrap().into_split();
            tokio::spawn(copy(from_client, to_store));
            tokio::spawn(copy(from_store, to_client));
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_crosses_a_slow_link_once() {
    let cluster = Cluster::start(&[]);
    cluster.wait_for_leader_balance();
    let mut proxies = BTreeMap::new();
    for store in &cluster.stores {
        let address = store.address().to_owned();
        proxies.insert(address.clone(), slow_link(address).await);
    }
    let link = Detour::new(proxies, Duration::ZERO);
    let client = Client::connect_with(link.clone(), &cluster.endpoints, Options::default());
    let raw = client.await.unwrap().raw();
    raw.put("large", "").await.unwrap();

    let value = Bytes::from(random_value(1, 4 << 20));
    raw.put("large", value.clone()).await.unwrap();
    assert!(raw.get("large").await.unwrap() == Some(value));
    assert_eq!((link.sent("RawPut"), link.sent("RawGet")), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_advances_outlasts_its_timeout() {
    const KEYS: usize = 16 * 1024;
    let cluster = Cluster::start(&[]);
    // The 16 prewrites take at least 6.4 s.
    let runtime = Detour::new(BTreeMap::new(), Duration::from_millis(400));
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
    let runtime = Detour::new(BTreeMap::new(), Duration::ZERO);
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
