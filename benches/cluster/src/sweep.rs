//! What clients feel while old states go.
//!
//! *Place*: the rate of a machine drifts by more within minutes than a sweep costs. So two equal clusters take turns of [`TURN`],
//! while all processes of the other one stand still, its compactions too. One of them sweeps; how the two compare without that is
//! measured before and afterwards.
//!
//! *Limits*: the pauses of a sweep also pass while it stands still, so clients meet somewhat more of it than they would otherwise.
//!
//! *Next stop*: `storage-node/server/src/pd/garbage.rs`.

use super::garbage::{is_swept, let_go, overwritten};
use super::records::{Foreground, Load, fill};
use crate::Figure;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_tests::Cluster;

const LOAD: Load = Load {
    clients: 16,
    records: 2000,
    half: false,
};
/// Cuts for the sake of load would make them differ. The memory is a store's default: with less, deletions are merged more often.
const SETTINGS: [&str; 2] = ["schedule.balance_load=false", "store.memory=1GiB"];
/// Too short for anybody to miss a leader.
const TURN: Duration = Duration::from_millis(300);
/// Turns of each between two looks at what is left.
const TURNS: usize = 25;
/// So many times as many make the comparison before, and the one afterwards.
const AT_REST: usize = 3;
const PATIENCE: Duration = Duration::from_secs(900);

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

    /// Calls a second while it has the machine for itself.
    fn turn(&self, other: &Self) -> f64 {
        other.signal(Signal::STOP);
        let (began, before) = (Instant::now(), self.clients.count());
        std::thread::sleep(TURN);
        let rate = (self.clients.count() - before) as f64 / began.elapsed().as_secs_f64();
        other.signal(Signal::CONT);
        rate
    }

    /// Its calls for each of the other one.
    fn beside(&self, other: &Self) -> f64 {
        let (mut own, mut others) = (0.0, 0.0);
        for _ in 0..TURNS {
            own += self.turn(other);
            others += other.turn(self);
        }
        eprint!(" {:.2}", own / others);
        own / others
    }
}

pub(crate) fn measure() -> Vec<Figure> {
    let runtime = Runtime::new().expect("a runtime");
    let clusters = [(); 2].map(|()| overwritten(&runtime, &SETTINGS));
    let [sweeps, keeps] = clusters.map(|(cluster, client)| {
        runtime.block_on(fill(&client.raw(), LOAD.records));
        let clients = Foreground::start(&runtime, &client.raw(), LOAD);
        Twin { cluster, clients }
    });
    let at_rest = || {
        eprint!("\n  at rest, beside the other cluster:");
        // What came before has left compactions to do.
        sweeps.beside(&keeps);
        [(); AT_REST].map(|()| sweeps.beside(&keeps))
    };
    let before = at_rest();
    eprint!("\n  while it sweeps:");
    let_go(&sweeps.cluster, "1m");
    let (began, mut during) = (Instant::now(), Vec::new());
    while !is_swept(&sweeps.cluster) {
        assert!(began.elapsed() < PATIENCE, "old states are left");
        during.push(sweeps.beside(&keeps));
    }
    let after = at_rest();
    assert!(!is_swept(&keeps.cluster), "both have swept");
    for twin in [sweeps, keeps] {
        twin.clients.stop(&runtime);
    }
    eprintln!();
    let mean = |all: &[f64]| all.iter().sum::<f64>() / all.len() as f64;
    let reached = mean(&during) / mean(&[before, after].concat());
    let what = "calls while 2 million old states go, of those without";
    vec![Figure::at_least(what, 0.9, reached, "×")]
}
