//! MVCC garbage collection.

pub mod resolved;
