//! A GC barrier whose program has gone.

use crate::recovery::bank::Bank;
use crate::recovery::fixture::*;
use std::time::Duration;
use yadkv_backup::job::Barrier;
use yadkv_proto::ts::Ts;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn gc_continues_once_the_barrier_is_removed() {
    let cluster = Cluster::start(&["gc.life=3s"]);
    let (bank, client) = (Bank::open(&cluster).await, connect(&cluster).await);
    let barrier = Barrier {
        client: &client,
        name: "report/1 & more".into(),
    };
    let ts = client.timestamp().await.unwrap().version();
    assert_eq!(
        barrier
            .set(Ts(ts), Duration::from_secs(i64::MAX as u64))
            .await,
        Ok(true)
    );
    let [show, remove] = procedure(
        "An abandoned GC barrier",
        &[("$PD", &cluster.pd()), ("$NAME", &barrier.name)],
    );
    let safe_point = || json(&cluster, &show)[0]["safe_point"].as_u64().unwrap();
    eventually("GC reaches the barrier", TIMEOUT, || {
        (safe_point() == ts).then_some(())
    });
    assert_contains(&attempt(&cluster, &show, &[]).unwrap(), "never expires");
    assert_eq!(json(&cluster, &remove)[0]["ts"], ts);
    fails(&cluster, &remove, &[], "there is no barrier");
    eventually("GC passes the barrier", TIMEOUT, || {
        (safe_point() > ts).then_some(())
    });
    bank.assert_exact(&cluster).await;
}
