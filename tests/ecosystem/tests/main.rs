//! Tests with other people's programs, and of the deployment files. `make test-ecosystem` installs the
//! programs and runs the tests, some of which need root.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod access;
mod backup;
mod baselines;
mod client_go;
mod client_rust;
mod console;
mod console_outages;
mod cross_site;
mod deploy;
mod disks;
mod etcd;
mod hot_keys;
mod juicefs;
mod lock_cleanup;
mod mixed_clients;
mod monitoring;
mod other_clients;
mod pd_http;
mod programs;
mod support;
mod watch_examples;
