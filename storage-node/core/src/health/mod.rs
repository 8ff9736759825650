//! Disk faults that a store survives: corrupt files, a full disk and stalled writes.
//!
//! In each case the store rejects what it cannot serve and transfers its leaders to other stores.

pub mod corruption;
pub mod disk_space;
pub mod disk_stall;
