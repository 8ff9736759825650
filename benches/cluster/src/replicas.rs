//! Replicas that move: a store is emptied under load, and one that is lost for good is made good.
//!
//! *Life*: three stores hold all regions, a fourth none → what was loaded is merged → clients are measured at
//! rest → a store is ordered to leave: all its replicas become the fourth's, by snapshots → another store is killed, and a fifth takes its place.
//!
//! *Next stop*: [`super::restart`].

use super::records::{Foreground, Load, PATIENCE, at_rest, fill, mib, whole_without};
use crate::Figure;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_tests::{Cluster, borders, eventually};

const REGIONS: u32 = 200;
/// 1 GiB in all, 5.2 MiB a region.
const RECORDS: u32 = 65_536;
const LOAD: Load = Load {
    clients: 16,
    records: RECORDS,
    half: false,
};
const AT_REST: Duration = Duration::from_secs(10);
const MIB_A_SECOND_MIN: f64 = 60.0;
const P99_TIMES_MAX: f64 = 3.0;
const REPLACED_SECONDS_MAX: f64 = 60.0;

pub(crate) fn measure() -> Vec<Figure> {
    let runtime = Runtime::new().expect("a runtime");
    let dead = [
        "schedule.store_disconnect_time=20s",
        "schedule.store_dead_time=20s",
    ];
    let mut cluster = Cluster::start(&[
        &borders(REGIONS),
        dead[0],
        dead[1],
        // The fourth store shall be empty when it is needed.
        "schedule.balance_data=false",
    ]);
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime.block_on(connecting).expect("the cluster serves");
    runtime.block_on(fill(&client.raw(), RECORDS));
    cluster.add_store();
    let (leaving, lost) = (cluster.store_id(0), cluster.store_id(1));
    cluster.wait_until_leaders_are_spread();
    eventually("what was loaded is merged", PATIENCE, || at_rest(&cluster));

    let mib = mib(RECORDS);
    let before = Foreground::start(&runtime, &client.raw(), LOAD);
    std::thread::sleep(AT_REST);
    let before = before.stop(&runtime);
    let during = Foreground::start(&runtime, &client.raw(), LOAD);
    let begun = Instant::now();
    cluster.run(&[
        "ctl",
        "--pd",
        &cluster.pd(),
        "store",
        "remove",
        &leaving.to_string(),
    ]);
    whole_without(&runtime, &client, leaving);
    let seconds = begun.elapsed().as_secs_f64();
    let during = during.stop(&runtime);
    eprintln!(
        "  {mib:.0} MiB moved in {seconds:.1} s; p99 {before:.2} ms before, {during:.2} ms meanwhile"
    );

    cluster.add_store();
    cluster.stores[1].kill();
    let killed = Instant::now();
    whole_without(&runtime, &client, lost);
    let replaced = killed.elapsed().as_secs_f64();
    vec![
        Figure::at_least(
            format!("{mib:.0} MiB of {REGIONS} regions moved by snapshots"),
            MIB_A_SECOND_MIN,
            mib / seconds,
            "MiB/s",
        ),
        Figure::at_most(
            "clients' p99 meanwhile, of that before",
            P99_TIMES_MAX,
            during / before,
            "times",
        ),
        Figure::at_most(
            format!("store lost for good, dead time 20 s: {REGIONS} regions whole again"),
            REPLACED_SECONDS_MAX,
            replaced,
            "s",
        ),
    ]
}
