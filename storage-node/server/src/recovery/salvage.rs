//! `yadkv store salvage`: replaces a corrupt or missing Raft log with its intact records.
//!
//! The store may have forgotten votes and acknowledgements, so it then starts frozen. A recovery uses
//! its replicas as survivors where the others have no quorum, and retires all of them.

use crate::clock;
use crate::config::Config;
use crate::data_dir::{OpenError, check_is_store, data_options, io, lock, open_data, open_journal};
use std::fs::{self, File};
use yadkv_engine::{Error, journal};
use yadkv_storage_core::recovery::mark_log_salvaged;
use yadkv_storage_core::region::records;

/// Salvages the log, and returns what it has lost. Returns `None` and changes nothing if the log is intact.
pub fn run(config: &Config) -> Result<Option<Vec<Error>>, OpenError> {
    let root = &config.store.data_dir;
    check_is_store(root)?;
    let _lock = lock(root, File::create)?;
    let (log, copy) = (root.join("raft"), root.join("raft.salvaged"));
    let has_log = journal::exists(&log);
    match has_log.then(|| open_journal(&log, config)) {
        Some(Ok(_)) => return Ok(None),
        Some(Err(error @ Error::Open { .. })) => return Err(error.into()),
        Some(Err(_)) | None => {}
    }
    let kv = open_data(root, &data_options(config))?;
    records::store_record(&kv)?.ok_or_else(|| OpenError::NoStore(root.display().to_string()))?;
    // A copy without the original is complete: an earlier run has stopped between the two renames.
    if has_log && copy.exists() {
        fs::remove_dir_all(&copy).map_err(io(&copy))?;
    }
    let problems = journal::salvage(&log, &open_journal(&copy, config)?)?;
    mark_log_salvaged(&kv)?;
    if log.exists() {
        let kept = root.join(format!("raft.corrupt-{}", clock::now().wall_ms / 1000));
        fs::rename(&log, kept).map_err(io(&log))?;
    }
    fs::rename(&copy, &log).map_err(io(&copy))?;
    File::open(root)
        .and_then(|root| root.sync_all())
        .map_err(io(root))?;
    Ok(Some(problems))
}
