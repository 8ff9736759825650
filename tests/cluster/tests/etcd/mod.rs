//! `yadkv etcd` as real processes: takeovers, limits, startup, TLS and users.
//!
//! The simulation checks the protocol, and `tests/ecosystem` checks etcd's semantics with etcd's own programs.

mod crowds;
mod limits;
mod mistakes;
mod startup;
mod takeover;
mod tls;
mod uncached;
mod users;
mod wire;

use yadkv_test_kit::shared_cluster::SharedCluster;

/// Each test has a keyspace of its own.
static CLUSTER: SharedCluster = SharedCluster::new(&[]);
