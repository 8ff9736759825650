//! Programs that were written for etcd run unchanged on the fronts of `yadkv etcd`.
//!
//! `make test-etcd` runs all of these tests, and `make test-ecosystem` those that are quick to install and to run.
//! Their scripts and Go programs are in `tests/ecosystem/etcd`, and the client programs in `tests/ecosystem/clients/etcd`.

mod clients;
mod coredns;
mod import;
mod kubernetes;
mod moving;
mod patroni;
mod readme;
mod recordings;
mod robustness;
mod snapshot;
mod source;
mod transcript;
mod upstream;
mod vault;

use std::path::PathBuf;
use yadkv_test_kit::repository;
use yadkv_test_kit::shared_cluster::SharedCluster;

/// The cluster of the tests that leave stores and PD alone. Each of them has a keyspace of its own.
static CLUSTER: SharedCluster = SharedCluster::new(&[]);

/// Returns the path of something that `tests/ecosystem/etcd/suites/build.py` builds.
fn built(name: &str) -> PathBuf {
    let path = repository("target/tools/etcd").join(name);
    assert!(path.exists(), "{name} is not built: run `make setup-long`");
    path
}
