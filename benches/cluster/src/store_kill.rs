//! Store failover: kills a store ten times under 64 writers and measures their stalls.
//!
//! Before each kill, the previous victim has caught up and regained its leaders. No write may fail,
//! and every acknowledged write is read back at the end.

use super::writers::Writers;
use crate::Measurement;
use yadkv_test_kit::{Cluster, NODES, presplit_setting};

const REGIONS: u32 = 32;
const KILLS: usize = 10;
const P50_SECONDS_MAX: f64 = 2.0;
const LONGEST_SECONDS_MAX: f64 = 4.0;

pub(crate) fn measure() -> Vec<Measurement> {
    let mut cluster = Cluster::start(&[&presplit_setting(REGIONS)]);
    let writers = Writers::start(&cluster);
    let mut gaps = Vec::new();
    for round in 0..KILLS {
        cluster.wait_for_leader_balance();
        writers.begin();
        let victim = round % NODES;
        cluster.stores[victim].kill();
        writers.wait_for_progress("while a store is down");
        cluster.stores[victim].start();
        writers.wait_for_progress("after the restart");
        let of_round = writers.gaps();
        let longest = of_round.iter().copied().fold(0.0, f64::max);
        eprintln!("  kill {}: longest wait {longest:.2} s", round + 1);
        gaps.extend(of_round);
    }
    writers.end();
    gaps.sort_by(f64::total_cmp);
    let of = format!("writers' longest wait over {KILLS} kills of a store");
    vec![
        Measurement::at_most(
            format!("{of}: p50"),
            P50_SECONDS_MAX,
            gaps[gaps.len() / 2],
            "s",
        ),
        Measurement::at_most(
            format!("{of}: longest"),
            LONGEST_SECONDS_MAX,
            gaps[gaps.len() - 1],
            "s",
        ),
    ]
}
