//! Bits flip in the files of a store, while clients continue with a linearizable history. The store
//! either repairs itself or asks to be replaced.

use yadkv_test_kit::random_faults::{Fault, FaultInjector};
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, presplit_setting, seed};

const CLIENTS: usize = 16;
const FLIPS: usize = 2;

#[tokio::test(flavor = "multi_thread")]
async fn random_bit_flips() {
    let settings = [
        &*presplit_setting(8),
        "schedule.interval=200ms",
        "schedule.store_disconnect_time=2s",
        "store.heartbeat_interval=500ms",
    ];
    let mut cluster = Cluster::start(&settings);
    let mut injector = FaultInjector::new(seed());
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(5000, "before");
    for _ in 0..FLIPS {
        injector.inject(&mut cluster, Fault::BitFlip).await;
        recorder.wait_for_progress(500, "after a flipped byte");
    }
    recorder.stop().await;
    injector.wait_until_healthy(&cluster);
}
