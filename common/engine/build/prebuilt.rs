//! Checks that a prebuilt RocksDB belongs to the sources whose headers the build uses.

use std::path::Path;

/// Compares `version.h` in both include directories. Class layouts differ between versions, so a
/// mismatch could link successfully and then corrupt memory.
pub(crate) fn check(prebuilt: &Path, sources: &Path) -> Result<(), String> {
    let version = |include: &Path| std::fs::read(include.join("rocksdb/version.h")).ok();
    if version(prebuilt).is_some_and(|found| Some(found) == version(sources)) {
        return Ok(());
    }
    Err(format!(
        "the prebuilt RocksDB at {} is missing, or has another version than Cargo.lock: run `make rocksdb`",
        prebuilt.display()
    ))
}
