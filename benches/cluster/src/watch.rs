//! Watches of raw keys: their cost for writers, their checkpoint lag, and their latency and fan-out against etcd.
//!
//! Each watcher has its own connections and watches all keys. A value starts with the time at which its put began.

use crate::Measurement;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{BoxStream, StreamExt};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::sleep;
use yadkv_bench::baselines::etcd::Etcd;
use yadkv_client::watch::{Event, WatchBuilder};
use yadkv_load::report::Report;
use yadkv_load::targets::{CallResult, Target, yadkv::Yadkv};
use yadkv_load::workload::{Request, Shape, Workload};
use yadkv_load::{Keys, Options};
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, Process, Setup};

const TIME: Duration = Duration::from_secs(5);
/// The puts per second while latency is measured.
const RATE: f64 = 1000.0;
const WATCHERS: usize = 100;
pub(crate) const WRITERS: usize = 64;
/// Each writer waits for its put, so the number of writers limits the events per response.
const MANY_WRITERS: usize = 1024;
/// The range of the load generator's keys, which continue with hexadecimal digits.
const KEYS: (&str, &str) = ("user", "userg");

static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);

type Values = BoxStream<'static, Bytes>;

/// Writes the current time into each value.
struct Timed(Arc<dyn Target>);

impl Target for Timed {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn call(&self, session: usize, mut request: Request) -> BoxFuture<'_, CallResult> {
        if let Request::Put(_, value) = &mut request {
            *value = [&BEGAN.elapsed().as_secs_f64().to_le_bytes(), &value[8..]]
                .concat()
                .into();
        }
        self.0.call(session, request)
    }

    fn processes(&self) -> Vec<u32> {
        self.0.processes()
    }
}

pub(crate) fn percentile(samples: &mut [f64], percent: usize) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() * percent / 100]
}

/// Starts a cluster in which the keys have eight regions.
pub(crate) fn start_cluster(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(Setup {
        settings: &[&["store.memory=1GiB"], settings].concat(),
        ..Setup::default()
    });
    cluster.ctl(&[
        "region", "split", "user2", "user4", "user6", "user8", "usera", "userc", "usere",
    ]);
    cluster.wait_for_leader_balance();
    cluster
}

pub(crate) async fn target(cluster: &Cluster) -> Arc<dyn Target> {
    let servers = cluster
        .stores
        .iter()
        .chain(&cluster.pds)
        .filter_map(Process::id)
        .collect();
    Arc::new(
        Yadkv::connect(&cluster.pd(), servers, None)
            .await
            .expect("the cluster is available"),
    )
}

/// Runs writers for [`TIME`], at a fixed rate or as fast as possible.
pub(crate) async fn put(target: Arc<dyn Target>, clients: usize, rate: Option<f64>) -> Report {
    let shape = Shape {
        records: 100_000,
        value_bytes: 256,
        batch: 1,
        keys: Keys::Uniform,
    };
    let options = Options {
        workload: Workload::Put,
        shape,
        preload: false,
        clients,
        rate,
        warm_up: Duration::ZERO,
        time: TIME,
    };
    let report = yadkv_load::run(Arc::new(Timed(target)), options)
        .await
        .expect("the load runs");
    assert_eq!(report.errors, 0, "{:?}", report.errors_by_kind);
    report
}

async fn watch(cluster: &Cluster) -> WatchBuilder {
    connect(cluster).await.raw().watch(KEYS.0, KEYS.1)
}

async fn values(watch: WatchBuilder) -> Values {
    let value = |event: Result<_, _>| match event.expect("the watch continues") {
        Event::Put { value, .. } => ready(Some(value)),
        _ => ready(None),
    };
    watch
        .await
        .expect("the watch starts")
        .filter_map(value)
        .boxed()
}

/// Returns the p50 and p99 from put to event, in milliseconds.
async fn latency(target: &Arc<dyn Target>, values: Values) -> [f64; 2] {
    let age = |value: Bytes| {
        1e3 * (BEGAN.elapsed().as_secs_f64()
            - f64::from_le_bytes(*value.first_chunk().expect("a timed value")))
    };
    let ages = tokio::spawn(
        values
            .take_until(sleep(TIME + Duration::from_secs(1)))
            .map(age)
            .collect::<Vec<_>>(),
    );
    let report = put(target.clone(), WRITERS, Some(RATE)).await;
    let mut ages = ages.await.expect("the watcher runs");
    assert!(
        ages.len() as u64 >= report.per_second.iter().sum(),
        "events are missing"
    );
    let result = [50, 99].map(|percent| percentile(&mut ages, percent));
    eprintln!(
        "  {}: p50 and p99 from put to event: {result:.2?} ms; of the put: {} and {} µs",
        target.name(),
        report.p50_us,
        report.p99_us
    );
    result
}

/// Returns the puts and the delivered events per second.
async fn fan_out(
    target: &Arc<dyn Target>,
    (writers, watchers): (usize, usize),
    start: impl AsyncFn() -> Values,
) -> [f64; 2] {
    let watches = futures::future::join_all((0..watchers).map(|_| start())).await;
    let counts: JoinSet<_> = watches
        .into_iter()
        .map(|values| values.take_until(sleep(TIME)).count())
        .collect();
    let puts = put(target.clone(), writers, None).await.ops_per_s;
    let events = counts.join_all().await.iter().sum::<usize>() as f64 / TIME.as_secs_f64();
    eprintln!(
        "  {}, {writers} writers, {watchers} watchers: {puts:.0} puts/s, {events:.0} events/s",
        target.name()
    );
    [puts, events]
}

/// Returns the p99 of the age that a checkpoint reaches before the next arrives, in milliseconds.
async fn checkpoint_lag(watch: WatchBuilder, interval_ms: u64) -> f64 {
    let watch = watch
        .ordered()
        .checkpoint_interval(Duration::from_millis(interval_ms))
        .await;
    let mut events = watch
        .expect("the watch starts")
        .take_until(sleep(2 * TIME))
        .boxed();
    let (mut ages, mut last) = (Vec::new(), None);
    while let Some(event) = events.next().await {
        if let Event::Checkpoint(cursor) = event.expect("the watch continues")
            && let Some(previous) = last.replace(cursor)
        {
            let now = UNIX_EPOCH.elapsed().expect("the clock is right");
            ages.push(now.as_millis() as f64 - previous.timestamp().physical_ms as f64);
        }
    }
    percentile(&mut ages, 99)
}

/// Measures the lag while the load generator writes as fast as it can.
async fn lags(cluster: &Cluster) -> Vec<Measurement> {
    let (client, mut results) = (connect(cluster).await, Vec::new());
    for (target, watch) in [
        ("yadkv", watch(cluster).await),
        ("yadkv-txn", client.transactions().watch(KEYS.0, KEYS.1)),
    ] {
        for interval_ms in [100, 10] {
            let load = format!(
                "--target {target} --pd {} --value-size 256 --seconds {}",
                cluster.pd(),
                2 * TIME.as_secs()
            );
            let load = tokio::task::spawn_blocking(move || {
                crate::bench::run(&Vec::from_iter(load.split(' ').map(String::from)))
            });
            let lag = checkpoint_lag(watch.clone(), interval_ms).await;
            let rate = load.await.expect("the load runs").rate;
            results.push(Measurement::at_most(
                format!("checkpoint lag p99, {interval_ms} ms interval, {rate:.0} {target} puts/s"),
                300.0,
                lag,
                "ms",
            ));
        }
    }
    results
}

pub(crate) fn measure() -> Vec<Measurement> {
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(run())
}

async fn run() -> Vec<Measurement> {
    let (cluster, etcd) = (
        start_cluster(&[]),
        Arc::new(Etcd::start().await.expect("etcd starts")),
    );
    let (ours, theirs): (_, Arc<dyn Target>) = (target(&cluster).await, etcd.clone());
    let our_watch = async || values(watch(&cluster).await).await;
    let their_watch = async || {
        etcd.watch(KEYS.0.into(), KEYS.1.into())
            .await
            .expect("the watch starts")
    };
    put(ours.clone(), WRITERS, None).await;
    let [unwatched, _] = fan_out(&ours, (WRITERS, 0), &our_watch).await;
    let [p50, p99] = latency(&ours, our_watch().await).await;
    let [etcd_p50, etcd_p99] = latency(&theirs, their_watch().await).await;
    let [watched, _] = fan_out(&ours, (WRITERS, 1), &our_watch).await;
    let recorded = put(ours.clone(), WRITERS, None).await;
    let stalled_watch = our_watch().await;
    let stalled = put(ours.clone(), WRITERS, None).await;
    drop(stalled_watch);
    let mut results = vec![
        Measurement::at_least(
            "puts with one watcher, against unwatched",
            0.6,
            watched / unwatched,
            "×",
        ),
        Measurement::at_most(
            "put p99 with a stalled watcher, against recording alone",
            1.2,
            stalled.p99_us as f64 / recorded.p99_us as f64,
            "×",
        ),
        Measurement::at_most("put to event p50, against etcd", 1.0, p50 / etcd_p50, "×"),
        Measurement::at_most("put to event p99, against etcd", 1.0, p99 / etcd_p99, "×"),
    ];
    for writers in [WRITERS, MANY_WRITERS] {
        let [_, events] = fan_out(&ours, (writers, WATCHERS), &our_watch).await;
        let [_, etcd_events] = fan_out(&theirs, (writers, WATCHERS), &their_watch).await;
        results.push(Measurement::at_least(
            format!("events from {writers} writers to {WATCHERS} watchers, against etcd"),
            2.0,
            events / etcd_events,
            "×",
        ));
    }
    drop((etcd, theirs));
    results.extend(lags(&cluster).await);
    results
}
