//! The harness of the tests and benchmarks that run real `yadkv` processes.
//!
//! | subject | modules |
//! |---|---|
//! | servers | [`Cluster`], [`Process`], [`fronts`], [`shared_cluster`], [`access`], [`certificates`], [`mock_stores`] |
//! | workloads | [`workers`], [`load`], [`recorder`], [`bank`], [`verifier`], [`hot_region`], [`demo`], [`watch`] |
//! | faults | [`random_faults`], [`network`], [`clocks`], [`disk`], [`stall`], [`repair`], [`doctor`] |
//! | administration | [`regions`], [`scatter`], [`backup`] |
//! | utilities | [`poll`], [`random`], [`http`], [`codec`], [`tools`], [`program`], [`process`] |

pub mod access;
mod addresses;
pub mod backup;
pub mod bank;
#[cfg(feature = "browser")]
pub mod browser;
pub mod certificates;
pub mod clocks;
mod cluster;
pub mod codec;
pub mod demo;
pub mod disk;
pub mod doctor;
pub mod etcd;
pub mod fronts;
pub mod hot_region;
pub mod http;
pub mod load;
mod log_check;
pub mod mock_stores;
pub mod network;
pub mod noise;
pub mod poll;
pub mod process;
pub mod program;
pub mod random;
pub mod random_faults;
pub mod recorder;
pub mod regions;
pub mod repair;
pub mod scatter;
mod server;
pub mod shared_cluster;
pub mod stall;
pub mod tools;
pub mod verifier;
pub mod watch;
pub mod workers;

pub use addresses::free_addresses;
pub use cluster::{Cluster, DiskFactory, NODES, Setup, presplit_setting, txn_split_key};
pub use poll::{eventually, eventually_ok};
pub use random::{random_value, seed};
pub use server::{Process, binary, outcome};

use std::path::{Path, PathBuf};

/// Resolves a path relative to the root of the repository.
pub fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// Asserts that a text contains every one of `parts`.
#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}
