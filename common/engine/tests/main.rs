//! The integration tests of the storage engines.
#![allow(clippy::unwrap_used)]

#[cfg(feature = "rocks")]
mod cold_reads;
#[cfg(feature = "rocks")]
mod compaction;
mod contract;
mod journal;
mod journal_formats;
mod memory_corruption;
mod memory_crash;
#[cfg(feature = "rocks")]
mod rocks;
mod scripts;
