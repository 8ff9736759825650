//! The time that load-based splitting and hot-leader scheduling take to spread a hot region over
//! all stores.

use crate::Measurement;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::hot_region::{Readers, busiest};
use yadkv_test_kit::{Cluster, eventually};

const CLIENTS: u64 = 64;
const RECORDS: u64 = 50_000;
const TIMEOUT: Duration = Duration::from_secs(300);
const BUSIEST_PERCENT_MAX: f64 = 45.0;
const SECONDS_MAX: f64 = 60.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start(&[]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    let readers = runtime.block_on(Readers::start(&client.raw(), CLIENTS, RECORDS));
    let started = Instant::now();
    let (percent, seconds) = eventually("the load is spread", TIMEOUT, || {
        let at = started.elapsed().as_secs_f64();
        let percent = 100.0 * busiest(&cluster, Duration::from_secs(3));
        eprintln!("  after {at:.0} s the busiest store serves {percent:.0} %");
        (percent <= BUSIEST_PERCENT_MAX).then_some((percent, at))
    });
    runtime.block_on(readers.stop());
    let what = format!(
        "{CLIENTS} clients read one region with Zipfian keys: until the busiest of 3 stores serves \
         at most {BUSIEST_PERCENT_MAX} % ({percent:.0} %)"
    );
    vec![Measurement::at_most(what, SECONDS_MAX, seconds, "s")]
}
