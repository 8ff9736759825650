//! A value that consists of well-formed Raft log records must not keep the stores from restarting.

use rustix::process::Signal;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, Process, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
/// With the size of [`filler`], this makes 40 MB.
const FILLERS_MIN: usize = 80;

fn filler(number: usize) -> Vec<u8> {
    vec![number as u8; 500_000]
}

/// Encodes a format 1 sync marker that says that a very late record was durable.
fn record(segment: u32) -> Vec<u8> {
    let mut covered = [2, segment, 0].map(u32::to_le_bytes).concat();
    covered.extend([1 << 40, (1 << 40) - 1, 0].map(u64::to_le_bytes).concat());
    // The extra byte shifts each copy to another alignment.
    [&crc32fast::hash(&covered).to_le_bytes()[..], &covered, &[0]].concat()
}

/// The first segment file of a store, which holds the value. The open handle follows the file when it is renamed.
struct FirstSegment {
    path: PathBuf,
    file: File,
}

impl FirstSegment {
    fn of(store: &Process) -> Self {
        let path = store.data().join("raft/0000000001.log");
        let file = File::open(&path).unwrap();
        Self { path, file }
    }

    fn is_recycled(&self) -> bool {
        !self.path.exists() && self.file.metadata().unwrap().nlink() > 0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_restart_after_a_value_of_forged_records() {
    // Small segments and short logs make the stores recycle files within 40 MB.
    let mut cluster = Cluster::start(&["store.memory=64MiB", "region.log_size=1MiB"]);
    let first_segments: Vec<_> = cluster.stores.iter().map(FirstSegment::of).collect();
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let value: Vec<u8> = (1..=1000)
        .flat_map(|segment| record(segment).repeat(8))
        .collect();
    assert_eq!(value.len(), 328_000);
    // Recycling overwrites the first block of the file, so the value has to lie after it.
    raw.put("padding", vec![0; 4096]).await.unwrap();
    raw.put("forged", value).await.unwrap();
    raw.delete("forged").await.unwrap();

    // Further writes overwrite the recycled file, so the stores also restart while it still holds the value.
    let (mut restarted_with_value, began) = (false, Instant::now());
    let mut writes = 0;
    while writes < FILLERS_MIN || !restarted_with_value {
        if writes >= FILLERS_MIN {
            // Log truncation runs on a timer, so it can lag behind a fast writer.
            assert!(began.elapsed() < TIMEOUT, "no store recycled a segment");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        writes += 1;
        raw.put("filler", filler(writes)).await.unwrap();
        if !restarted_with_value && first_segments.iter().any(FirstSegment::is_recycled) {
            restart(&mut cluster);
            restarted_with_value = true;
        }
    }
    restart(&mut cluster);
    assert_eq!(raw.get("forged").await.unwrap(), None);
    assert!(raw.get("filler").await.unwrap().unwrap() == filler(writes));
}

/// Stops all stores cleanly, starts them, and waits until they are ready.
fn restart(cluster: &mut Cluster) {
    cluster
        .stores
        .iter()
        .for_each(|store| store.signal(Signal::TERM));
    for store in &mut cluster.stores {
        assert!(store.wait(TIMEOUT), "{}", store.log());
    }
    cluster.stores.iter_mut().for_each(Process::start);
    for (store, status) in cluster.stores.iter_mut().zip(&cluster.status) {
        eventually("the store is ready", TIMEOUT, || {
            assert!(!store.has_exited(), "{} refuses to start", store.name());
            yadkv_test_kit::http::page(status, "/ready")
                .ok()
                .filter(|(code, _)| *code == 200)
        });
    }
}
