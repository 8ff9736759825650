//! Leaders that die, pause or stop while clients write and watch.

use super::CLUSTER;
use rustix::process::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;
use tonic::Code;
use yadkv_test_kit::etcd::{Etcd, assert_refused, revision_of};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::{TIMEOUT, wait_for};
use yadkv_test_kit::{Cluster, assert_has, eventually, http};

/// Clients that keep putting new keys, two on each front.
struct Writers {
    /// The key of each acknowledged revision.
    acknowledged: Arc<Mutex<BTreeMap<i64, String>>>,
    tasks: JoinSet<()>,
}

impl Writers {
    fn start(fronts: &Fronts) -> Self {
        let acknowledged = Arc::new(Mutex::new(BTreeMap::new()));
        let mut tasks = JoinSet::new();
        for writer in 0..2 * fronts.processes.len() {
            let etcd = Etcd::of(fronts, writer / 2);
            let acknowledged = acknowledged.clone();
            tasks.spawn(async move {
                for number in 0.. {
                    let key = format!("{writer}/{number}");
                    if let Ok(revision) = etcd.put(key.clone(), "value").await {
                        let earlier = acknowledged.lock().unwrap().insert(revision, key);
                        assert_eq!(earlier, None, "revision {revision} was given twice");
                    }
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
            });
        }
        Self {
            acknowledged,
            tasks,
        }
    }

    async fn wait_for_more(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let goal = count() + 50;
        wait_for("more puts succeed", async || {
            (count() >= goal).then_some(())
        })
        .await;
    }

    fn stop(mut self) -> BTreeMap<i64, String> {
        assert!(self.tasks.try_join_next().is_none(), "a writer has failed");
        self.acknowledged.lock().unwrap().clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_or_event_is_lost_when_leaders_die_pause_and_stop() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    let writers = Writers::start(&fronts);
    let mut events = Vec::new();
    for signal in [Signal::KILL, Signal::STOP, Signal::TERM] {
        let leader = fronts.leader();
        // Each watcher resumes where the one on the last leader has ended.
        let next = events.last().map_or(2, |last| revision_of(last) + 1);
        let mut watch = Etcd::of(&fronts, leader).watch(next).await;
        events.extend(watch.events_through(next + 20).await);
        let process = &mut fronts.processes[leader];
        process.signal(signal);
        if signal != Signal::STOP {
            assert_eq!(process.wait(TIMEOUT), signal == Signal::TERM);
        }
        writers.wait_for_more().await;
        if signal == Signal::STOP {
            process.signal(Signal::CONT);
        } else {
            process.start();
        }
        fronts.wait_until_healthy();
    }
    let acknowledged = writers.stop();
    let last = Etcd::of(&fronts, 0).put("last", "").await.unwrap();
    let next = revision_of(events.last().unwrap()) + 1;
    let mut watch = Etcd::of(&fronts, 1).watch(next).await;
    events.extend(watch.events_through(last).await);

    let revisions = Vec::from_iter(events.iter().map(revision_of));
    assert_eq!(revisions, Vec::from_iter(2..2 + events.len() as i64));
    for (revision, key) in &acknowledged {
        assert_eq!(events[*revision as usize - 2].kv.as_ref().unwrap().key, key);
    }
    let mut expected = Vec::from_iter(events.into_iter().map(|event| event.kv.unwrap()));
    expected.retain(|kv| kv.mod_revision <= last);
    expected.sort_by(|left, right| left.key.cmp(&right.key));
    assert!(
        expected.iter().all(|kv| kv.version == 1),
        "a put was repeated"
    );
    for front in 0..3 {
        let mut found = Etcd::of(&fronts, front).all().await.unwrap();
        found.retain(|kv| kv.mod_revision <= last);
        assert_eq!(found, expected, "front {front}");
    }
    fronts.assert_no_crashes();
}

#[test]
fn a_lease_outlives_a_takeover_and_then_expires() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 2);
    let follower = fronts.follower();
    for (id, ttl) in [(1, 600), (2, 2)] {
        let grant = json!({"ID": id, "TTL": ttl});
        fronts.call(follower, "lease/grant", &grant).unwrap();
    }
    let put = json!({"key": "YQ==", "lease": 1});
    fronts.call(follower, "kv/put", &put).unwrap();
    fronts.kill_leader();
    eventually("only the long lease is left", TIMEOUT, || {
        let leases = fronts.call(follower, "lease/leases", &json!({})).ok()?;
        (leases["leases"] == json!([{"ID": "1"}])).then_some(())
    });
    let lease = fronts.call(
        follower,
        "lease/timetolive",
        &json!({"ID": 1, "keys": true}),
    );
    assert_eq!(lease.unwrap()["keys"], json!(["YQ=="]));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_stores_a_front_reports_no_leader_and_recovers_with_them() {
    let mut cluster = Cluster::start(&[]);
    let fronts = Fronts::start(&cluster, 2);
    let etcd = Etcd::of(&fronts, fronts.follower());
    etcd.put("before", "1").await.unwrap();
    let mut watch = etcd.watch(0).await;
    cluster.stores[0].kill();
    cluster.stores[1].kill();
    assert_refused(
        watch.next().await,
        Code::Unavailable,
        "etcdserver: no leader",
    );
    for front in &fronts.processes {
        let report = eventually("the front is unhealthy", TIMEOUT, || {
            let (status, report) = http::page(front.address(), "/health").unwrap();
            (status == 503).then_some(report)
        });
        assert_has(&report, &[r#""health":"false""#]);
        assert_eq!(http::page(front.address(), "/livez").unwrap().0, 200);
    }
    cluster.stores[0].start();
    fronts.wait_until_healthy();
    assert_eq!(etcd.put("after", "2").await.unwrap(), 3);
    assert_eq!(etcd.all().await.unwrap().len(), 2);
}

#[test]
fn a_rolling_restart_loses_no_lease() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    fronts
        .call(0, "lease/grant", &json!({"ID": 1, "TTL": 15}))
        .unwrap();
    fronts
        .call(0, "kv/put", &json!({"key": "YQ==", "lease": 1}))
        .unwrap();
    // The second round stops the leader each time.
    for round in 0..6 {
        let number = if round < 3 { round } else { fronts.leader() };
        let front = &mut fronts.processes[number];
        front.signal(Signal::TERM);
        assert!(front.wait(TIMEOUT));
        let renewed = fronts.call((number + 1) % 3, "lease/keepalive", &json!({"ID": 1}));
        assert_eq!(renewed.unwrap()["result"]["TTL"], "15");
        fronts.processes[number].start();
        fronts.wait_until_healthy();
    }
    let found = fronts.call(0, "kv/range", &json!({"key": "YQ=="})).unwrap();
    assert_eq!(found["kvs"][0]["lease"], "1");
}
