//! Backup, restore, bulk import and migration, with real servers and the command line.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod corruption;
mod failures;
mod fixture;
mod golden;
mod local;
mod migrate;
mod s3;
mod stores;
mod transfer;
