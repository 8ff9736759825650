//! The cases of `yadkv bench --suite`: workloads, record shapes and the targets that run them.

use yadkv_load::Keys;
use yadkv_load::workload::Workload;

use yadkv_cli::bench::TargetName::{
    self, Echo, EchoStream, Etcd, Floor, Redis, TikvClient, TikvClientNull, Yadkv,
};

pub(super) const TARGETS: [TargetName; 8] = [
    EchoStream,
    Echo,
    Floor,
    Redis,
    Etcd,
    TikvClientNull,
    TikvClient,
    Yadkv,
];
pub(super) const REGIONS: u32 = 8;
/// The client counts in the plot of throughput by clients.
pub(super) const CLIENTS: [usize; 6] = [1, 4, 16, 64, 256, 1024];
/// The region counts in the plot of throughput by regions.
pub(super) const REGION_COUNTS: [u32; 4] = [1, 8, 64, 500];
pub(super) const MANY_CLIENTS: [usize; 2] = [256, 2048];
/// The open-loop rate in operations per second. Every target can sustain it.
const OPEN_RATE: f64 = 5000.0;
/// Enough records for four times the 256 MiB of memory of a playground store.
const LARGE_RECORDS: u64 = 1_000_000;

/// A workload and the targets that run it.
pub(super) struct Case {
    pub(super) workload: Workload,
    pub(super) clients: usize,
    pub(super) batch: u32,
    pub(super) targets: &'static [TargetName],
}

impl Case {
    pub(super) const fn new(
        workload: Workload,
        clients: usize,
        targets: &'static [TargetName],
    ) -> Self {
        Self {
            workload,
            clients,
            batch: 128,
            targets,
        }
    }

    pub(super) fn name(&self, label: &str) -> String {
        let what = match self.workload {
            Workload::BatchPut | Workload::BatchGet | Workload::Scan => {
                format!("{} of {}", self.workload.name(), self.batch)
            }
            workload => workload.name().to_owned(),
        };
        let clients = self.clients;
        let (many, comma) = (
            if clients == 1 { "" } else { "s" },
            if label.is_empty() { "" } else { "; " },
        );
        format!("{what}, {clients} client{many}{comma}{label}")
    }
}

const STORES: &[TargetName] = &[Etcd, Yadkv];

/// Cases that share a record shape and one start of each target.
pub(super) struct Group {
    /// The suffix of the case names, or empty for the default shape.
    pub(super) label: &'static str,
    /// Overrides the number of distinct keys.
    pub(super) records: Option<u64>,
    /// Overrides the value size.
    pub(super) value_bytes: Option<usize>,
    pub(super) keys: Keys,
    /// The rate of an open loop.
    pub(super) rate: Option<f64>,
    pub(super) cases: Vec<Case>,
}

impl Group {
    pub(super) fn usual(cases: Vec<Case>) -> Self {
        Self {
            label: "",
            records: None,
            value_bytes: None,
            keys: Keys::Uniform,
            rate: None,
            cases,
        }
    }

    fn other(label: &'static str, cases: Vec<Case>) -> Self {
        Self {
            label,
            ..Self::usual(cases)
        }
    }
}

/// Returns the groups that run with `REGIONS` regions.
pub(super) fn groups() -> Vec<Group> {
    let points = vec![
        Case::new(Workload::Put, 256, &TARGETS),
        Case::new(
            Workload::Get,
            256,
            &[
                EchoStream,
                Echo,
                Redis,
                Etcd,
                TikvClientNull,
                TikvClient,
                Yadkv,
            ],
        ),
    ];
    let batches = vec![
        Case::new(Workload::BatchPut, 16, &[Floor, Redis, Etcd, Yadkv]),
        Case::new(Workload::BatchGet, 16, &[Redis, Etcd, Yadkv]),
    ];
    let scans = vec![Case {
        batch: 100,
        ..Case::new(Workload::Scan, 64, &[Etcd, TikvClient, Yadkv])
    }];
    let mut curve = Vec::new();
    for clients in CLIENTS.into_iter().filter(|clients| *clients != 256) {
        let targets: &[TargetName] = match clients {
            1 => &[EchoStream, Redis, Etcd, Yadkv],
            _ => STORES,
        };
        curve.push(Case::new(Workload::Put, clients, targets));
        curve.push(Case::new(Workload::Get, clients, targets));
    }
    use Workload::{A, B, C, D, E, F};
    let ycsb = [A, B, C, D, E, F].map(|workload| Case::new(workload, 64, STORES));
    let usual = [points, batches, scans, curve, ycsb.into()].map(Group::usual);
    usual.into_iter().chain(others()).collect()
}

/// Returns the groups that vary the rate, value size, key distribution or data size.
fn others() -> [Group; 6] {
    let both = |clients| {
        let loads = [Workload::Put, Workload::Get];
        loads.map(|load| Case::new(load, clients, STORES)).into()
    };
    let puts = || vec![Case::new(Workload::Put, 256, STORES)];
    let large = vec![
        Case::new(Workload::Get, 256, &[Yadkv]),
        Case::new(Workload::A, 256, &[Yadkv]),
    ];
    [
        Group {
            rate: Some(OPEN_RATE),
            ..Group::other("5,000 begin a second", both(256))
        },
        Group {
            value_bytes: Some(16),
            ..Group::other("values of 16 bytes", both(256))
        },
        Group {
            value_bytes: Some(1 << 20),
            records: Some(200),
            ..Group::other("values of 1 MiB", both(4))
        },
        Group {
            keys: Keys::Sequential,
            ..Group::other("keys one after another", puts())
        },
        Group {
            keys: Keys::Zipfian,
            ..Group::other("few hot keys", puts())
        },
        Group {
            records: Some(LARGE_RECORDS),
            ..Group::other("1,000,000 records, more than memory holds", large)
        },
    ]
}
