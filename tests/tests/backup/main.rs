//! Backup, restore, bulk import and migration, with real servers and the command line.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod bank;
mod continuous;
mod corruption;
mod failures;
mod fixture;
mod golden;
mod incremental;
mod local;
mod migrate;
mod point_in_time;
mod s3;
mod stores;
mod transfer;
