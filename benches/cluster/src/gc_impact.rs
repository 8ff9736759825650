//! The impact of MVCC GC on foreground throughput.
//!
//! A machine's speed drifts more within minutes than GC costs. Two identical clusters therefore
//! alternate in slices of [`SLICE`], while the other one is paused with SIGSTOP, compactions
//! included. Only one of them runs GC. Their ratio without GC is measured before and afterwards.
//!
//! GC's own pauses also elapse while its cluster is stopped, so the result slightly overstates the
//! impact.

use crate::Measurement;
use crate::foreground::{Foreground, Load, fill};
use crate::gc::{is_collected, overwritten, set_gc_life};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_test_kit::Cluster;

const LOAD: Load = Load {
    clients: 16,
    records: 2000,
    half: false,
};
/// Load-based splits would make the clusters differ. The memory is the store's default; less would
/// cause more compactions.
const SETTINGS: [&str; 2] = ["schedule.balance_load=false", "store.memory=1GiB"];
/// Short enough not to trigger an election.
const SLICE: Duration = Duration::from_millis(300);
/// The number of slices per cluster in one comparison.
const SLICES: usize = 25;
/// The number of baseline comparisons before GC, and again after it.
const BASELINE: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(900);

/// A cluster under load.
struct Twin {
    cluster: Cluster,
    clients: Foreground,
}

impl Twin {
    fn signal(&self, signal: Signal) {
        let servers = self.cluster.pds.iter().chain(&self.cluster.stores);
        servers.for_each(|server| server.signal(signal));
    }

    /// Returns this cluster's throughput for one slice, during which `other` is paused.
    fn run_slice(&self, other: &Self) -> f64 {
        other.signal(Signal::STOP);
        let (began, before) = (Instant::now(), self.clients.count());
        std::thread::sleep(SLICE);
        let rate = (self.clients.count() - before) as f64 / began.elapsed().as_secs_f64();
        other.signal(Signal::CONT);
        rate
    }

    /// Returns this cluster's throughput relative to `other`.
    fn relative_to(&self, other: &Self) -> f64 {
        let (mut own, mut others) = (0.0, 0.0);
        for _ in 0..SLICES {
            own += self.run_slice(other);
            others += other.run_slice(self);
        }
        eprint!(" {:.2}", own / others);
        own / others
    }
}

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let clusters = [(); 2].map(|()| overwritten(&runtime, &SETTINGS));
    let [collecting, control] = clusters.map(|(cluster, client)| {
        runtime.block_on(fill(&client.raw(), LOAD.records));
        let clients = Foreground::start(&runtime, &client.raw(), LOAD);
        Twin { cluster, clients }
    });
    let baseline = || {
        eprint!("\n  without GC, relative to the other cluster:");
        // Discard the first comparison, because compactions are still pending.
        collecting.relative_to(&control);
        [(); BASELINE].map(|()| collecting.relative_to(&control))
    };
    let before = baseline();
    eprint!("\n  during GC:");
    set_gc_life(&collecting.cluster, "1m");
    let (began, mut during) = (Instant::now(), Vec::new());
    while !is_collected(&collecting.cluster) {
        assert!(began.elapsed() < TIMEOUT, "GC did not finish");
        during.push(collecting.relative_to(&control));
    }
    let after = baseline();
    assert!(
        !is_collected(&control.cluster),
        "the control cluster ran GC"
    );
    for twin in [collecting, control] {
        twin.clients.stop(&runtime);
    }
    eprintln!();
    let mean = |all: &[f64]| all.iter().sum::<f64>() / all.len() as f64;
    let measured = mean(&during) / mean(&[before, after].concat());
    let what = "throughput during GC of 2 million versions, relative to baseline";
    vec![Measurement::at_least(what, 0.9, measured, "×")]
}
