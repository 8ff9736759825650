//! Tests of the deployment files that need no Docker, Kubernetes or running systemd.
//!
//! `make setup-test` installs the programs that they run. Each check also has a test that injects
//! an error and expects it to be reported.

#![allow(clippy::unwrap_used)]

mod compose;
mod files;
mod helm;
mod image;
mod kubernetes;
mod settings;
mod units;
