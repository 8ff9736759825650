//! The time for which other regions' writes wait while an empty region splits or merges beside a
//! nearly full memtable.

use super::writers::Writers;
use crate::Measurement;
use futures::{StreamExt, stream};
use tokio::runtime::Runtime;
use yadkv_client::RawClient;
use yadkv_test_kit::regions::{connect, merge_at, split_at};
use yadkv_test_kit::{Cluster, random_value};

/// With 1 GiB of memory, a store flushes its memtables at 168 MiB.
const SETTINGS: [&str; 3] = [
    "store.memory=1GiB",
    "schedule.balance_leaders=false",
    "schedule.balance_load=false",
];
const MEMTABLE_MIB: u64 = 128;
const VALUE_BYTES: usize = 1024;
const STALL_MS_MAX: f64 = 100.0;
/// A transactional key. The writers use raw keys, so its regions are empty.
const SPLIT_KEY: &str = "m";

#[derive(Clone, Copy)]
enum Change {
    Split,
    Merge,
}

pub(crate) fn measure() -> Vec<Measurement> {
    let changes = [("splits", Change::Split), ("merges", Change::Merge)];
    let measure = |(name, change)| {
        let what = format!("longest write of other regions while an empty region {name}");
        Measurement::at_most(what, STALL_MS_MAX, longest_stall_ms(change), "ms")
    };
    changes.map(measure).into()
}

fn longest_stall_ms(change: Change) -> f64 {
    let (runtime, cluster) = (
        Runtime::new().expect("a runtime"),
        Cluster::start(&SETTINGS),
    );
    let client = runtime.block_on(connect(&cluster));
    let admin = client.admin();
    runtime.block_on(async {
        split_at(&admin, "a").await;
        if let Change::Merge = change {
            split_at(&admin, SPLIT_KEY).await;
        }
        fill_memtables(&client.raw()).await;
    });
    let writers = Writers::start(&cluster);
    writers.wait_for_progress("before the change");
    writers.begin();
    match change {
        Change::Split => runtime.block_on(split_at(&admin, SPLIT_KEY)),
        Change::Merge => runtime.block_on(merge_at(&cluster, &admin, SPLIT_KEY)),
    }
    writers.wait_for_progress("after the change");
    let longest = writers.gaps().into_iter().fold(0.0, f64::max);
    writers.end();
    longest * 1e3
}

async fn fill_memtables(raw: &RawClient) {
    let put = async |number: u64| {
        let put = raw.put(format!("fill/{number}"), random_value(number, VALUE_BYTES));
        put.await.expect("the cluster is available");
    };
    let numbers = 0..(MEMTABLE_MIB << 20) / VALUE_BYTES as u64;
    stream::iter(numbers).for_each_concurrent(256, put).await;
}
