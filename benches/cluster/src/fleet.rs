//! The data that PD moves when stores join a large simulated cluster.

use crate::Measurement;
use yadkv_simulation::fleet::scenario::Scenario;

const STORES: u64 = 99;
const REGIONS: u64 = 10_000;
const SURPLUS_MAX: f64 = 1.1;

pub(crate) fn measure() -> Vec<Measurement> {
    let report = Scenario::Join.run(STORES, REGIONS);
    println!("  {report}");
    let what = |what: &str| format!("{STORES} stores, {REGIONS} regions, 12 stores join: {what}");
    vec![
        Measurement::at_most(
            what("bytes copied"),
            SURPLUS_MAX,
            report.surplus,
            "× the minimum",
        ),
        Measurement::at_most(what("copied back"), 0.0, report.back as f64, "regions"),
        Measurement::at_most(
            what("too few replicas, or two in a zone"),
            0.0,
            report.faults as f64,
            "regions",
        ),
    ]
}
