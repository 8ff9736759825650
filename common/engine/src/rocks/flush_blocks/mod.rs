//! Makes flushes write blocks of 4 KiB, through two C++ classes in `adapter.cc`.
//!
//! A scan needs only a few rows of each level 0 file, but has to read, verify and cache a whole block of each. Large
//! blocks pay off only with compression, which level 0 lacks. RocksDB has one block size for all levels.

#![allow(unsafe_code)]

use std::sync::Once;

unsafe extern "C" {
    safe fn yadkv_register_blocks();
}

fn registered(option: &'static str) -> &'static str {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| yadkv_register_blocks());
    option
}

/// Returns the option that the database needs.
pub(super) fn database_option() -> &'static str {
    registered("listeners=yadkv")
}

/// Returns the option that each column family needs.
pub(super) fn family_option() -> &'static str {
    registered("block_based_table_factory={flush_block_policy_factory=yadkv}")
}
