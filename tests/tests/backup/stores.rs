//! Jobs that the stores run.

use crate::fixture::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use yadkv_client::proto::backuppb::{JobState, RestoreSpec};
use yadkv_client::{Client, TransactionResult};
use yadkv_tests::regions::{merge_at, split_at};
use yadkv_tests::{eventually, http, seed};

const ACCOUNTS: u64 = 400;
const BALANCE: u64 = 1000;

pub(crate) fn destination(url: &str) -> String {
    format!("backup.destinations={{nightly={{url=\"{url}\"}}}}")
}

/// The padding makes the backup of the accounts last long enough for many transfers.
fn balance(amount: u64) -> String {
    format!("{amount:04000}")
}

fn amount(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

async fn transfer(client: &Client, random: u64) -> TransactionResult<()> {
    let from = random % ACCOUNTS;
    let [from, to] = [
        from,
        (from + 1 + random / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS,
    ]
    .map(|number| format!("key{number:06}"));
    let transaction = client.transactions().begin().await?;
    let values = transaction.batch_get([from.clone(), to.clone()]).await?;
    let [source, target] = [0, 1].map(|position| amount(values[position].as_ref().unwrap()));
    transaction.put(from, balance(source - source / 3))?;
    transaction.put(to, balance(target + source / 3))?;
    transaction.commit().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn bank_totals_are_exact_through_splits_merges_gc_and_the_coordinators_death() {
    println!("seed {}", seed());
    let folder = tempfile::tempdir().unwrap();
    let setting = destination(&path(folder.path(), "backups"));
    let mut source = empty_cluster(&[&setting, "backup.rate=64KiB", "gc.life=5s"]);
    let client = connect(&source, Some("DEFAULT")).await;
    let (admin, pairs) = (client.admin(), sample(2000, 1000));
    put_txn(
        &client,
        &sample(ACCOUNTS, 0)
            .into_keys()
            .map(|key| (key, balance(BALANCE).into()))
            .collect(),
    )
    .await;
    put_raw(&client, &pairs).await;
    let keys =
        [100, 200, 300].map(|number| [b"x\0\0\0", format!("key{number:06}").as_bytes()].concat());
    admin
        .split_regions(keys.map(|key| yadkv_proto::codec::encode(&key)), None)
        .await
        .unwrap();
    split_at(&admin, "key000200").await;
    let (stop, transfers) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let tellers = [1, 2].map(|teller: u64| {
        let (client, stop, transfers, mut state) = (
            client.clone(),
            stop.clone(),
            transfers.clone(),
            seed() + teller,
        );
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                transfers.fetch_add(
                    transfer(&client, state >> 32).await.is_ok().into(),
                    Ordering::Relaxed,
                );
            }
        })
    });
    eventually("transfers run", TIMEOUT, || {
        (transfers.load(Ordering::Relaxed) > 20).then_some(())
    });

    let id = json(&source, "backup create --to nightly --detach")[0]["id"]
        .as_u64()
        .unwrap();
    let job = wait_for_job(&source, "the backup begins", |job| job["backup_id"] == id);
    let at_start = transfers.load(Ordering::Relaxed);
    let first = job["coordinator_store"].as_u64().unwrap();
    split_at(&admin, "key001500").await;
    merge_at(&source, &admin, "key000200").await;
    let victim = (0..3)
        .find(|place| source.store_id(*place) == first)
        .unwrap();
    source.stores[victim].kill();
    let job = admin.wait_for_job(id, |_| ()).await.unwrap();
    assert_eq!(job.state(), JobState::Succeeded, "{}", job.error);
    assert_ne!(job.store_id, first, "a successor has finished the job");
    stop.store(true, Ordering::Relaxed);
    futures::future::try_join_all(tellers).await.unwrap();
    assert!(
        transfers.load(Ordering::Relaxed) > at_start + 20,
        "clients were not blocked"
    );
    assert_eq!(
        admin.backups("nightly").await.unwrap()[0].rows,
        2000 + ACCOUNTS
    );
    drop(source);

    let mut target = empty_cluster(&[&setting]);
    target.add_store();
    assert!(run(&target, "backup verify --from nightly").contains("backups checked: 1"));
    let client = connect(&target, Some("DEFAULT")).await;
    let job = client
        .admin()
        .restore("nightly", RestoreSpec::default())
        .await
        .unwrap();
    let job = client.admin().wait_for_job(job.id, |_| ()).await.unwrap();
    assert_eq!(job.state(), JobState::Succeeded, "{}", job.error);
    let balances: Vec<u64> = txn_pairs(&client)
        .await
        .values()
        .map(|value| amount(value))
        .collect();
    assert_eq!(
        (balances.len() as u64, balances.iter().sum()),
        (ACCOUNTS, ACCOUNTS * BALANCE)
    );
    assert!(balances.iter().any(|balance| *balance != BALANCE));
    assert!(raw_pairs(&client).await == pairs);
}

#[test]
fn a_schedule_takes_and_prunes_backups_and_is_reported_when_they_stop() {
    let folder = tempfile::tempdir().unwrap();
    let repository = path(folder.path(), "backups");
    let cluster = empty_cluster(&[&destination(&repository)]);
    fails(
        &cluster,
        "backup create --to /tmp",
        "\"/tmp\" is not in backup.destinations, which has [\"nightly\"]",
    );
    fails(
        &cluster,
        "backup schedule often --to nightly --full-every 1ms",
        "at least one second",
    );
    run(
        &cluster,
        "backup schedule often --to nightly --full-every 2s --keep 1s",
    );
    let done = eventually("three scheduled backups succeed", TIMEOUT, || {
        let mut jobs = json(&cluster, "backup status");
        jobs.retain(|job| job["schedule"] == "often" && job["state"] == "succeeded");
        (jobs.len() >= 3).then_some(jobs)
    });
    let listed = json(&cluster, "backup list --from nightly");
    assert!(
        listed.iter().all(|backup| backup["id"] != done[0]["id"]),
        "{listed:?}"
    );
    assert!(
        listed
            .iter()
            .any(|backup| backup["state"] == "complete" && backup["schedule"] == "often")
    );

    run(
        &cluster,
        "backup schedule often --to removed --full-every 2s",
    );
    wait_for_job(&cluster, "a backup fails", |job| job["state"] == "failed");
    eventually("the backup is overdue", TIMEOUT, || {
        (cluster.ctl(&["cluster"])[0]["backup_overdue"] == true).then_some(())
    });
    assert_eq!(json(&cluster, "backup schedule")[0]["overdue"], true);
    let page = |path| {
        String::from_iter(
            cluster
                .endpoints
                .iter()
                .map(|address| http::page(address, path).unwrap().1),
        )
    };
    eventually("the metric and the console report it", TIMEOUT, || {
        (page("/metrics").contains("yadkv_pd_backup_overdue 1")
            && page("/pd/api/v1/glance").contains("backup-overdue"))
        .then_some(())
    });
    assert_eq!(json(&cluster, "backup schedule often --remove").len(), 0);
    assert_eq!(cluster.ctl(&["cluster"])[0]["backup_overdue"], false);
}
