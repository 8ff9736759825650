//! The catalogue of all metrics, grouped by component and topic.

use crate::Error;
use yadkv_metrics::Description;

/// One kind of process.
#[derive(Clone, Debug)]
pub struct Component {
    pub title: &'static str,
    /// A sentence that says where the metrics are exported.
    pub place: &'static str,
    pub topics: Vec<Topic>,
}

#[derive(Clone, Debug)]
pub struct Topic {
    pub title: &'static str,
    /// The metrics in registration order.
    pub metrics: Vec<Description>,
}

/// A topic and the name prefixes of its metrics, after the component's prefix. The first match
/// wins.
type TopicPrefixes = (&'static str, &'static [&'static str]);

const STORE: &[TopicPrefixes] = &[
    (
        "Client requests",
        &["request_", "lease_reads", "index_reads"],
    ),
    (
        "Access control and quotas",
        &["access_", "over_quota", "certificate"],
    ),
    ("Transactions", &["transaction_", "contended_", "swept_"]),
    ("Watches and stale reads", &["watch", "closed_", "stale_"]),
    ("Raft and its log", &["raft_", "worker_", "queue_"]),
    ("Apply", &["apply_"]),
    (
        "Replicas",
        &[
            "peers", "resting_", "snapshot", "replica_", "region_", "damaged_",
        ],
    ),
    ("Memory and disk", &["memory_", "disk_", "writes_refused"]),
    ("RocksDB", &["engine_", "shortcuts_", "write_limit"]),
    ("Connections", &["runtime_", "held_back"]),
];
const PD: &[TopicPrefixes] = &[
    (
        "Cluster state",
        &[
            "stores",
            "regions",
            "store_",
            "uneven_",
            "stuck_",
            "operators",
        ],
    ),
    (
        "MVCC garbage collection",
        &["safe_point_", "gc_blocked", "garbage_"],
    ),
    ("Backups", &["backup_", "stalled_fences"]),
    (
        "Calls",
        &["request_", "refused", "forwarded", "waiting_", "tso_"],
    ),
    (
        "Members",
        &[
            "leads", "term", "leader_", "log_", "raft_", "state_", "map_",
        ],
    ),
    ("Access control", &["access_", "certificate"]),
    ("Clocks", &["clock_"]),
    ("Connections", &["runtime_", "held_back"]),
];
const FRONT: &[TopicPrefixes] = &[
    (
        "Calls to a front",
        &[
            "request_",
            "queued_",
            "watchers",
            "certificate",
            "held_back",
        ],
    ),
    ("Leadership", &["lead", "has_leader", "members"]),
    (
        "Index and values",
        &[
            "revision",
            "retained_",
            "keys",
            "leases",
            "index_",
            "values_",
            "cache_",
        ],
    ),
];
const CLIENT: &[TopicPrefixes] = &[
    ("SDK calls", &["call_", "failed_"]),
    ("Requests to servers", &["request_"]),
];

/// The prefix of Prometheus's standard process metrics.
const PROCESS: &str = "process_";

pub fn components() -> Result<Vec<Component>, Error> {
    let store = yadkv_storage_node::status::resources::describe()?;
    let pd = yadkv_placement_driver::metrics::describe()?;
    let client = yadkv_client::metrics::describe()?;
    let (process, store): (Vec<_>, Vec<_>) = store
        .into_iter()
        .partition(|one| one.name.starts_with(PROCESS));
    let pd = pd.into_iter().filter(|one| !one.name.starts_with(PROCESS));
    let front = yadkv_etcd::metrics::describe()?.into_iter();
    let front = front.filter(|one| !one.name.starts_with(PROCESS));
    Ok(vec![
        Component {
            title: "Placement driver",
            place: "Served at `/metrics` on PD's port. Only the leader exports the cluster state.",
            topics: sorted(yadkv_placement_driver::metrics::PREFIX, PD, pd.collect()),
        },
        Component {
            title: "Store",
            place: "Served at `/metrics` on the store's status port.",
            topics: sorted(yadkv_storage_node::metrics::PREFIX, STORE, store),
        },
        Component {
            title: "etcd front",
            place: "Served at `/metrics` on the front's port, once it has loaded its index.",
            topics: sorted(yadkv_etcd::metrics::PREFIX, FRONT, front.collect()),
        },
        Component {
            title: "Server process",
            place: "Exported by PD, stores and fronts.",
            topics: vec![Topic {
                title: "Operating system resources",
                metrics: process,
            }],
        },
        Component {
            title: "Rust SDK",
            place: "Registered in the application's own registry with `yadkv_client::metrics::ClientMetrics`.",
            topics: sorted(yadkv_client::metrics::PREFIX, CLIENT, client),
        },
    ])
}

pub fn descriptions() -> Result<Vec<Description>, Error> {
    let topics = components()?.into_iter().flat_map(|one| one.topics);
    Ok(topics.flat_map(|topic| topic.metrics).collect())
}

fn sorted(prefix: &str, rules: &[TopicPrefixes], metrics: Vec<Description>) -> Vec<Topic> {
    let mut rest = metrics;
    let mut topics = Vec::new();
    for (title, prefixes) in rules {
        let fits = |one: &Description| {
            let own = one.name.strip_prefix(prefix);
            let own = own
                .and_then(|own| own.strip_prefix('_'))
                .unwrap_or_default();
            prefixes.iter().any(|beginning| own.starts_with(beginning))
        };
        let (metrics, others) = rest.into_iter().partition(fits);
        rest = others;
        topics.push(Topic { title, metrics });
    }
    if !rest.is_empty() {
        topics.push(Topic {
            title: UNSORTED,
            metrics: rest,
        });
    }
    topics
}

/// The topic of metrics that match no other. A test requires it to stay unused.
const UNSORTED: &str = "Others";

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_has_a_topic_and_every_topic_a_metric() {
        for component in components().unwrap() {
            for topic in component.topics {
                let (what, where_) = (topic.title, component.title);
                assert_ne!(what, UNSORTED, "{where_}: {:?}", topic.metrics);
                assert!(!topic.metrics.is_empty(), "{where_}: {what}: none");
            }
        }
    }

    #[test]
    fn runtime_metrics_are_described() {
        let names = descriptions().unwrap().into_iter().map(|one| one.name);
        let names: Vec<_> = names.filter(|name| name.contains("_runtime_")).collect();
        assert_eq!(names.len(), 6, "{names:?}");
    }
}
