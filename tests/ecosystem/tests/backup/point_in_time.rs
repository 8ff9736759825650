//! Five minutes of a bank under a continuous backup to a real S3 server, through killed stores and an outage
//! of that server. All keys are then deleted, and restored to ten random earlier times.

use crate::backup::s3::{CREDENTIALS, start_server};
use futures::TryStreamExt;
use rustix::process::{Pid, Signal, kill_process};
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until};
use yadkv_backup::repository::clock::utc;
use yadkv_client::watch::Event;
use yadkv_client::{Client, Timestamp};
use yadkv_proto::job::{first_ts, physical_ms};
use yadkv_test_kit::backup::*;
use yadkv_test_kit::bank::{self, Options, Tellers};
use yadkv_test_kit::random::Random;
use yadkv_test_kit::regions::split_at;
use yadkv_test_kit::{Cluster, seed};
use yadkv_verify::bank::Layout;

const LENGTH_S: u64 = 300;
const OUTAGE: Duration = Duration::from_secs(60);
const LAYOUT: Layout = Layout {
    accounts: 400,
    tellers: 2,
    balance_bytes: 100,
};
const RESTORES: usize = 10;

/// The keys at one time, as clients have seen them then.
struct Observed {
    ts: u64,
    raw: Pairs,
    accounts: Pairs,
}

/// Writes, deletes and range-deletes raw keys.
async fn write_raw(client: Client) {
    let raw = client.raw();
    let mut random = Random::new(seed());
    loop {
        let first = random.below(200);
        let [key, end] = [0, 20].map(|step| format!("key{:06}", first + step));
        // A write whose outcome is unknown is in both the watch and the backup, or in neither.
        let _ = match random.below(400) {
            0 => raw.delete_range(key, end).await,
            1..40 => raw.delete(key).await,
            value => raw.put(key, value.to_string()).await,
        };
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads the accounts at each of the whole seconds `times`. Raw keys have no snapshots, so an ordered watch
/// mirrors them.
async fn observe(client: Client, times: Vec<u64>) -> Vec<Observed> {
    let mut watch = client
        .raw()
        .watch("", "")
        .with_snapshot()
        .ordered()
        .await
        .unwrap();
    let (mut raw, mut observed) = (Pairs::new(), Vec::new());
    while observed.len() < times.len() {
        let event = match watch.try_next().await {
            Err(error) if error.is_transient() => continue,
            event => event.unwrap().unwrap(),
        };
        let at = match &event {
            Event::Put { timestamp, .. }
            | Event::Delete { timestamp, .. }
            | Event::DeleteRange { timestamp, .. } => *timestamp,
            Event::Checkpoint(cursor) => cursor.timestamp(),
            Event::Reset(_) => Timestamp::from_version(0),
        };
        while let Some(ts) = times
            .get(observed.len())
            .copied()
            .filter(|ts| *ts < at.version())
        {
            observed.push(Observed {
                ts,
                raw: raw.clone(),
                accounts: txn_pairs_at(&client, Timestamp::from_version(ts)).await,
            });
        }
        match event {
            Event::Put { key, value, .. } => drop(raw.insert(key, value)),
            Event::Delete { key, .. } => drop(raw.remove(&key)),
            Event::DeleteRange { range, .. } | Event::Reset(range) => {
                raw.retain(|key, _| !range.contains(key))
            }
            Event::Checkpoint(_) => {}
        }
    }
    observed
}

/// Kills a store and starts it again. Every other time that is the backup's coordinator.
async fn kill_a_store(cluster: &mut Cluster, round: u64) {
    let coordinator = json(cluster, "backup status")[0]["coordinator_store"]
        .as_u64()
        .unwrap();
    let first = (0..3)
        .find(|place| cluster.store_id(*place) == coordinator)
        .unwrap();
    let victim = &mut cluster.stores[(first + round as usize % 2) % 3];
    victim.kill();
    sleep(Duration::from_secs(5)).await;
    victim.start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "takes seven minutes: `make test-long` runs it"]
async fn any_second_is_restored_after_store_failures_and_an_outage_of_s3() {
    println!("seed {}", seed());
    let folder = tempfile::tempdir().unwrap();
    let (server, endpoint) = start_server(folder.path());
    let credentials = path(folder.path(), "credentials");
    std::fs::write(&credentials, CREDENTIALS).unwrap();
    let setting = format!(
        r#"backup.destinations={{nightly={{url="s3://backups/bank",endpoint="{endpoint}",credentials_file="{credentials}"}}}}"#
    );
    // Only the backup's barrier keeps the changes of the outage.
    let mut cluster = empty_cluster(&[&setting, "gc.life=30s"]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    let bank = bank::open(&client, LAYOUT).await;
    let options = Options {
        pause: Duration::from_millis(5),
        ..Options::default()
    };
    let mut tellers = Tellers::start(&bank, options);
    let writer = tokio::spawn(write_raw(client.clone()));
    run(&cluster, "backup schedule always --to nightly --continuous");
    wait_until_restorable(&cluster, "DEFAULT", 0);

    let (began, first_s) = (
        Instant::now(),
        client.timestamp().await.unwrap().physical_ms / 1000 + 5,
    );
    let mut random = Random::new(seed());
    let step = (LENGTH_S - 10) / RESTORES as u64;
    let times = (0..RESTORES as u64)
        .map(|number| first_ts((first_s + number * step + random.below(step)) * 1000));
    let observer = tokio::spawn(observe(client.clone(), times.collect()));
    let at = |seconds| sleep_until((began + Duration::from_secs(seconds)).into());
    for round in 0..3 {
        at(20 + 35 * round).await;
        kill_a_store(&mut cluster, round).await;
    }
    split_at(&client.admin(), "0/0/account2").await;
    run(&cluster, "ctl region split key000100");
    at(130).await;
    let signal = |signal| kill_process(Pid::from_child(&server.0), signal).unwrap();
    signal(Signal::STOP);
    let (outage, transfers) = (sleep(OUTAGE), tellers.workers.progress());
    kill_a_store(&mut cluster, 0).await;
    wait_for_metric(&cluster, "yadkv_pd_backup_lag_seconds", 50);
    outage.await;
    assert!(
        tellers.workers.progress() > transfers + 100,
        "the outage has blocked the clients"
    );
    signal(Signal::CONT);
    for round in 0..2 {
        at(230 + 35 * round).await;
        kill_a_store(&mut cluster, round + 1).await;
    }
    at(LENGTH_S).await;
    writer.abort();
    println!("{} transfers", tellers.stop().await);
    let observed = observer.await.unwrap();

    client.raw().delete_range("", "").await.unwrap();
    let keys = &Vec::from_iter(txn_pairs(&client).await.into_keys());
    let delete_all = |transaction: yadkv_client::Transaction| async move {
        keys.iter()
            .try_for_each(|key| transaction.delete(key.clone()))
    };
    client.transactions().retry(delete_all).await.unwrap();
    wait_until_restorable(&cluster, "DEFAULT", checkpoint(&client).await);
    assert_eq!(
        windows(&cluster, "DEFAULT").len(),
        1,
        "the backup has a gap"
    );
    yadkv_test_kit::eventually("the small files are merged", TIMEOUT, || {
        let pruned = run(&cluster, "backup prune --from nightly --keep 7d --grace 0s");
        (!pruned.contains("deleted 0 bytes")).then_some(())
    });
    run(&cluster, "backup verify --from nightly");
    drop(cluster);

    let target = empty_cluster(&[&setting]);
    run(&target, "restore --from nightly");
    assert_eq!(contents(&target, "DEFAULT").await, Default::default());
    for Observed { ts, raw, accounts } in observed {
        let time = utc(physical_ms(ts));
        run(
            &target,
            &format!("restore --from nightly --replace --at {time}"),
        );
        let restored = contents(&target, "DEFAULT").await;
        bank::assert_total(&bank, &restored.1);
        println!("{time}: {} raw keys", raw.len());
        assert!(
            restored == (raw, accounts),
            "the restore differs from the keys at {time}"
        );
    }
}
