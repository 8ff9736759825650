//! A light client beside each kind of bad one, at the usual size and at ten times that.
//!
//! The light client alternates between reads and writes with pauses, and on a front it renews a lease. The variable `NOISE`
//! selects the cases whose names contain it.

use crate::Measurement;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options, RawClient};
use yadkv_proto::codec;
use yadkv_test_kit::etcd::{self, Etcd};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::{Cluster, Process, noise};

const ALONE: Duration = Duration::from_secs(5);
const BESIDE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(5);
const LEASE_TTL: i64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1700);
const STORE_MIB: f64 = 1024.0;
const FRONT_SETTINGS: [&str; 3] = [
    "etcd.memory=128MiB",
    "etcd.cache=64MiB",
    "etcd.unsent=128MiB",
];
const FRONT_MIB: f64 = 320.0;
const DELETED_KEYS: usize = 300_000;
const MIB: usize = 1 << 20;

const P99_TIMES_MAX: f64 = 5.0;
const MEMORY_TIMES_MAX: f64 = 1.25;

#[derive(Clone, Copy)]
enum Noise {
    SlowReader,
    SilentReader,
    IdleConnections,
    LargeScans,
    LargeWrites,
    HotKey,
    StalledWatchers,
    ExpensiveTransactions,
}

const CASES: [(&str, Noise); 8] = [
    ("a slow reader", Noise::SlowReader),
    ("a silent reader", Noise::SilentReader),
    ("idle connections", Noise::IdleConnections),
    ("large scans", Noise::LargeScans),
    ("large writes", Noise::LargeWrites),
    ("a hot key", Noise::HotKey),
    ("stalled watchers", Noise::StalledWatchers),
    ("expensive transactions", Noise::ExpensiveTransactions),
];

pub(crate) fn measure() -> Vec<Measurement> {
    let wanted = std::env::var("NOISE").unwrap_or_default();
    let mut results = Vec::new();
    for (name, noise) in CASES.into_iter().filter(|(name, _)| name.contains(&wanted)) {
        for scale in [1, 10] {
            results.extend(measure_case(&format!("{name}, {scale} ×"), noise, scale));
        }
    }
    results
}

fn measure_case(name: &str, noise: Noise, scale: usize) -> [Measurement; 3] {
    let cluster = Cluster::start(&[&format!("store.memory={STORE_MIB}MiB")]);
    let is_of_etcd = matches!(noise, Noise::StalledWatchers | Noise::ExpensiveTransactions);
    let fronts = is_of_etcd.then(|| Fronts::start_with(&cluster, 1, &FRONT_SETTINGS));
    // The bad clients have a runtime of their own, so that only the servers can delay the light one.
    let [quiet, loud] = [(); 2].map(|()| Runtime::new().expect("a runtime"));
    let bad = loud.block_on(noise.prepare(&cluster, fronts.as_ref(), scale));
    let mut light = quiet.block_on(Light::connect(&cluster, fronts.as_ref()));
    let (servers, setting_mib) = match &fronts {
        Some(fronts) => (&fronts.processes, FRONT_MIB),
        None => (&cluster.stores, STORE_MIB),
    };
    let alone = quiet.block_on(light.run(ALONE, servers));
    let _idle = matches!(noise, Noise::IdleConnections)
        .then(|| noise::idle_connections(&cluster, 150 * scale));
    loud.spawn(bad);
    let beside = quiet.block_on(light.run(BESIDE, servers));
    loud.shutdown_background();
    eprintln!(
        "{name}: p99 {:?} alone and {:?} beside it",
        alone.p99, beside.p99
    );
    let times = beside.p99.div_duration_f64(alone.p99);
    [
        Measurement::at_most(
            format!("errors beside {name}"),
            0.0,
            f64::from(beside.errors),
            "",
        ),
        Measurement::at_most(format!("p99 beside {name}"), P99_TIMES_MAX, times, "×"),
        Measurement::at_most(
            format!("memory with {name}"),
            MEMORY_TIMES_MAX,
            beside.peak_mib / setting_mib,
            "×",
        ),
    ]
}

async fn connect(cluster: &Cluster) -> Client {
    let connected = Client::connect(cluster.endpoints.clone(), Options::default());
    connected.await.expect("the cluster is available")
}

/// Runs `count` copies of a step for ever. Their own failures are expected.
fn repeat<F: Future + Send>(
    count: usize,
    step: impl Fn(usize) -> F + Send + Sync + 'static,
) -> BoxFuture<'static, ()> {
    let all = async move {
        let step = &step;
        let copies = (0..count).map(|number| async move {
            loop {
                step(number).await;
                tokio::task::yield_now().await;
            }
        });
        let _: Vec<()> = join_all(copies).await;
    };
    all.boxed()
}

impl Noise {
    /// Loads the data, and returns the bad clients' work.
    async fn prepare(
        self,
        cluster: &Cluster,
        fronts: Option<&Fronts>,
        scale: usize,
    ) -> BoxFuture<'static, ()> {
        let client = connect(cluster).await;
        let raw = client.raw();
        let value = Bytes::from(vec![b'v'; MIB]);
        if matches!(
            self,
            Self::SlowReader | Self::SilentReader | Self::LargeScans
        ) {
            for number in 0..60 {
                let put = raw.put(format!("large-{number:02}"), value.clone());
                put.await.expect("the cluster is available");
            }
        }
        let of_front = || Etcd::of(fronts.expect("the case has a front"), 0);
        match self {
            Self::SlowReader => repeat(3 * scale, move |_| noise::read_scan(client.clone(), 1e6)),
            Self::SilentReader => repeat(3 * scale, move |_| {
                let client = client.clone();
                async move {
                    let _unread = noise::begin_scan(&client).await;
                    tokio::time::sleep(BESIDE).await;
                }
            }),
            Self::IdleConnections => async {}.boxed(),
            Self::LargeScans => repeat(3 * scale, move |_| {
                noise::read_scan(client.clone(), f64::INFINITY)
            }),
            Self::LargeWrites => repeat(8 * scale, move |number| {
                let (raw, value) = (raw.clone(), value.clone());
                async move { raw.put(format!("large-{number}"), value).await }
            }),
            Self::HotKey => repeat(100 * scale, move |_| {
                let raw = raw.clone();
                async move { raw.put("hot", "1").await }
            }),
            Self::StalledWatchers => {
                let writer = of_front();
                writer.fill(DELETED_KEYS, 0).await;
                let mut unread = Vec::new();
                for _ in 0..30 * scale {
                    unread.push(of_front().watch(0).await);
                }
                let work = async move {
                    let _unread = unread;
                    writer.delete(etcd::key(0), etcd::key(DELETED_KEYS)).await;
                    std::future::pending().await
                };
                work.boxed()
            }
            Self::ExpensiveTransactions => {
                of_front().fill(5000, 0).await;
                let connections = Vec::from_iter((0..25 * scale).map(|_| of_front()));
                let operations =
                    [vec![etcd::put(etcd::key(0), 0)], vec![etcd::count(); 127]].concat();
                repeat(250 * scale, move |number| {
                    let (etcd, operations) = (
                        connections[number % connections.len()].clone(),
                        operations.clone(),
                    );
                    async move { etcd.txn(operations).await }
                })
            }
        }
    }
}

enum Light {
    Raw(RawClient),
    Etcd {
        etcd: Etcd,
        lease: i64,
        renewed: Instant,
    },
}

struct Outcome {
    p99: Duration,
    /// A lost lease counts as one at each renewal.
    errors: u32,
    /// The largest resident memory of any one server.
    peak_mib: f64,
}

impl Light {
    async fn connect(cluster: &Cluster, fronts: Option<&Fronts>) -> Self {
        let Some(fronts) = fronts else {
            let client = connect(cluster).await;
            // A write also waits for those before it in its region's log, so the light client has a region of its own.
            let boundaries =
                ["light", "lighu"].map(|key| codec::encode(&[b"r\0\0\0", key.as_bytes()].concat()));
            for boundary in boundaries {
                cluster.ctl(&["region", "split", &boundary.escape_ascii().to_string()]);
            }
            return Self::Raw(client.raw());
        };
        let etcd = Etcd::of(fronts, 0);
        let lease = etcd.grant(LEASE_TTL).await.expect("the front is available");
        let renewed = Instant::now();
        Self::Etcd {
            etcd,
            lease,
            renewed,
        }
    }

    /// Returns whether the request has succeeded.
    async fn request(&mut self, is_write: bool) -> bool {
        match self {
            Self::Raw(raw) if is_write => raw.put("light", "1").await.is_ok(),
            Self::Raw(raw) => raw.get("light").await.is_ok(),
            Self::Etcd {
                etcd,
                lease,
                renewed,
            } if renewed.elapsed() >= RENEWAL_INTERVAL => {
                *renewed = Instant::now();
                etcd.renew(*lease).await.is_ok_and(|ttl| ttl == LEASE_TTL)
            }
            Self::Etcd { etcd, .. } if is_write => etcd.put("light", "1").await.is_ok(),
            Self::Etcd { etcd, .. } => etcd.get("light").await.is_ok(),
        }
    }

    async fn run(&mut self, duration: Duration, servers: &[Process]) -> Outcome {
        let began = Instant::now();
        let mut latencies = Vec::new();
        let mut errors = 0;
        let mut peak_mib: f64 = 0.0;
        while began.elapsed() < duration {
            let sent = Instant::now();
            errors += u32::from(!self.request(latencies.len() % 2 == 0).await);
            latencies.push(sent.elapsed());
            for server in servers {
                let resident = server.id().and_then(resident_mib);
                peak_mib = peak_mib.max(resident.expect("no server exits"));
            }
            tokio::time::sleep(PAUSE).await;
        }
        latencies.sort_unstable();
        let p99 = latencies[latencies.len() * 99 / 100];
        Outcome {
            p99,
            errors,
            peak_mib,
        }
    }
}
