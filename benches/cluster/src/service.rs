//! The SDK's counters, queues and range deletion, each against the loop that it replaces.

use crate::Measurement;
use crate::puts::percentile;
use futures::TryStreamExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use yadkv_client::{
    Client, Options, Pair, ScanOptions, Transaction, TransactionClient, TransactionResult,
};
use yadkv_test_cluster::TestCluster;
use yadkv_test_kit::{Cluster, txn_split_key};

const DURATION: Duration = Duration::from_secs(5);
const RAW_CLIENTS: usize = 256;
const COUNTING_CLIENTS: usize = 32;
const CONSUMERS: usize = 16;
const JOBS: u64 = 3000;
/// The deleted keys before the head of a queue, and the number of scans for it.
const TAKEN_JOBS: u64 = 200_000;
const HEAD_SCANS: usize = 200;
const DELETED_KEYS: u64 = 1_000_000;
/// The keys in each transaction of a client's loop.
const BATCH_KEYS: u64 = 1000;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let mut results = vec![runtime.block_on(start_of_test_cluster())];
    let cluster = Cluster::start(&[]);
    cluster.run(&[
        "ctl",
        "--pd",
        &cluster.pd(),
        "region",
        "split",
        &txn_split_key("m"),
    ]);
    runtime.block_on(async {
        let client = Client::connect(cluster.endpoints.clone(), Options::default()).await;
        let client = client.expect("the cluster is available");
        let db = &client.transactions();
        results.push(increments(&client).await);
        results.push(counters(db, "a", "in its region", 5.0).await);
        results.push(counters(db, "x", "in another region", 1.0).await);
        results.push(queue(db, Duration::ZERO).await);
        results.push(queue(db, Duration::from_millis(5)).await);
        results.push(head_of_queue(db).await);
        results.push(deletion(db).await);
    });
    results
}

async fn start_of_test_cluster() -> Measurement {
    let began = Instant::now();
    let cluster = TestCluster::start().await;
    let db = cluster.client().transactions();
    db.run(async |transaction| transaction.put("a", "1"))
        .await
        .expect("the put succeeds");
    Measurement::at_most(
        "start of a test cluster, and its first commit",
        100.0,
        began.elapsed().as_secs_f64() * 1000.0,
        "ms",
    )
}

/// Returns the calls per second. Each call gets a number of its own.
async fn rate<F: Future<Output = ()> + Send>(
    clients: usize,
    call: impl Fn(u64) -> F + Send + Sync + 'static,
) -> f64 {
    let (call, count) = (Arc::new(call), Arc::new(AtomicU64::new(0)));
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let (call, count) = (call.clone(), count.clone());
        tasks.spawn(async move {
            while began.elapsed() < DURATION {
                call(count.fetch_add(1, Ordering::Relaxed)).await;
            }
        });
    }
    tasks.join_all().await;
    count.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64()
}

fn ratio(what: &str, target: f64, new: f64, old: f64) -> Measurement {
    Measurement::at_least(
        format!("{what}: {new:.0} against {old:.0} per second"),
        target,
        new / old,
        "times",
    )
}

async fn increments(client: &Client) -> Measurement {
    let mut rates = [0.0; 2];
    for (measured, increments) in rates.iter_mut().zip([true, false]) {
        let raw = client.raw();
        let call = move |_| {
            let raw = raw.clone();
            async move {
                let done = if increments {
                    raw.increment("hot", 1).await.map(drop)
                } else {
                    raw.put("hot", "1").await
                };
                done.expect("the write succeeds");
            }
        };
        *measured = rate(RAW_CLIENTS, call).await;
    }
    ratio(
        "raw increments of one key, against its puts",
        0.8,
        rates[0],
        rates[1],
    )
}

async fn count(transaction: Transaction, other: &str, adds: bool) -> TransactionResult<()> {
    transaction.put(other, "order")?;
    if adds {
        return transaction.add("hot", 1);
    }
    let stored = transaction.get("hot").await?;
    let number: u64 = stored.map_or(0, |stored| {
        String::from_utf8_lossy(&stored).parse().expect("a number")
    });
    transaction.put("hot", (number + 1).to_string())
}

async fn counters(
    db: &TransactionClient,
    prefix: &'static str,
    place: &str,
    target: f64,
) -> Measurement {
    let mut rates = [0.0; 2];
    for (measured, adds) in rates.iter_mut().zip([true, false]) {
        let db = db.clone();
        let call = move |number| {
            let (db, other) = (db.clone(), format!("{prefix}/{number}"));
            async move {
                let counted = db.run(|transaction| count(transaction, &other, adds));
                counted.await.expect("the transaction commits");
            }
        };
        *measured = rate(COUNTING_CLIENTS, call).await;
    }
    ratio(
        &format!("an add and a put {place}, against a get and two puts"),
        target,
        rates[0],
        rates[1],
    )
}

async fn fill(db: &TransactionClient, prefix: &str, keys: u64) {
    let db = db.with_large_one_phase_commits();
    for first in (0..keys).step_by(BATCH_KEYS as usize) {
        let put = |transaction: &Transaction, number| {
            transaction.put(format!("{prefix}{number:08}"), vec![7; 100])
        };
        let filled = db.run(async |transaction| {
            (first..first + BATCH_KEYS).try_for_each(|number| put(&transaction, number))
        });
        filled.await.expect("the puts succeed");
    }
}

async fn consume(db: TransactionClient, prefix: String, work: Duration) -> u64 {
    let prefix = prefix.as_str();
    let take = |transaction: Transaction| async move {
        let Some(job) = transaction.scan_skip_locked(prefix, 1).await?.pop() else {
            return Ok(false);
        };
        if !work.is_zero() {
            tokio::time::sleep(work).await;
        }
        transaction.delete(job.key).map(|()| true)
    };
    let mut jobs = 0;
    while db.run(take).await.expect("the job is done") {
        jobs += 1;
    }
    jobs
}

async fn queue(db: &TransactionClient, work: Duration) -> Measurement {
    let mut rates = [0.0; 2];
    for (measured, consumers) in rates.iter_mut().zip([CONSUMERS, 1]) {
        let prefix = format!("jobs/{work:?}/{consumers}/");
        fill(db, &prefix, JOBS).await;
        let began = Instant::now();
        let tasks =
            JoinSet::from_iter((0..consumers).map(|_| consume(db.clone(), prefix.clone(), work)));
        assert_eq!(
            tasks.join_all().await.iter().sum::<u64>(),
            JOBS,
            "each job is done once"
        );
        *measured = JOBS as f64 / began.elapsed().as_secs_f64();
    }
    ratio(
        &format!(
            "jobs of {} ms with {CONSUMERS} consumers, against one",
            work.as_millis()
        ),
        5.0,
        rates[0],
        rates[1],
    )
}

async fn head_of_queue(db: &TransactionClient) -> Measurement {
    fill(db, "fresh/", BATCH_KEYS).await;
    fill(db, "used/a", TAKEN_JOBS).await;
    fill(db, "used/b", BATCH_KEYS).await;
    db.delete_prefix("used/a")
        .await
        .expect("the deletion succeeds");
    let mut medians = [0.0; 2];
    for (median, (start, end)) in medians
        .iter_mut()
        .zip([("used/", "used0"), ("fresh/", "fresh0")])
    {
        let mut times = Vec::new();
        for _ in 0..HEAD_SCANS {
            let options = ScanOptions {
                limit: Some(1),
                ..ScanOptions::default()
            };
            let began = Instant::now();
            let head = db.run(async |transaction| -> TransactionResult<Vec<Pair>> {
                transaction.scan(start, end, options).try_collect().await
            });
            assert_eq!(head.await.expect("the scan succeeds").len(), 1);
            times.push(began.elapsed().as_secs_f64() * 1000.0);
        }
        *median = percentile(&mut times, 50);
    }
    let [used, fresh] = medians;
    Measurement::at_most(
        format!(
            "the head of a queue behind {TAKEN_JOBS} deleted keys: {used:.2} against {fresh:.2} ms"
        ),
        3.0,
        used / fresh,
        "times",
    )
}

async fn deletion(db: &TransactionClient) -> Measurement {
    fill(db, "y/", DELETED_KEYS).await;
    fill(db, "z/", DELETED_KEYS).await;
    let began = Instant::now();
    db.delete_prefix("y/").await.expect("the deletion succeeds");
    let by_stores = began.elapsed();

    let began = Instant::now();
    let options = ScanOptions {
        limit: Some(BATCH_KEYS as usize),
        keys_only: true,
        reverse: false,
    };
    let mut start = Some(b"z/".to_vec());
    while let Some(from) = start {
        let batch = db.run(async |transaction| -> TransactionResult<_> {
            let pairs: Vec<Pair> = transaction.scan(&from, "z0", options).try_collect().await?;
            pairs
                .iter()
                .try_for_each(|pair| transaction.delete(&pair.key))?;
            Ok(pairs.last().map(|last| last.key.to_vec()))
        });
        start = batch.await.expect("the batch commits");
    }
    let rate = |took: Duration| DELETED_KEYS as f64 / took.as_secs_f64();
    ratio(
        "keys that delete_prefix deletes, against a client's loop",
        10.0,
        rate(by_stores),
        rate(began.elapsed()),
    )
}
