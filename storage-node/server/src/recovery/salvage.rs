//! `yadkv store salvage`: replaces a corrupt or missing Raft log with its intact records.
//!
//! The store may have forgotten votes and acknowledgements, so it then starts frozen. A recovery uses
//! its replicas as survivors where the others have no quorum, and retires all of them.

use crate::clock;
use crate::config::Config;
use crate::data_dir::{OpenError, check_is_store, data_options, io, lock, open_data, open_journal};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use yadkv_engine::{Error, journal};
use yadkv_storage_core::recovery::mark_log_salvaged;
use yadkv_storage_core::region::records;

const ROOT: u32 = 0;

/// Salvages the log, and returns what it has lost. Returns `None` and changes nothing if the log is intact.
pub fn run(config: &Config) -> Result<Option<Vec<Error>>, OpenError> {
    let root = &config.store.data_dir;
    check_is_store(root)?;
    let _lock = lock(root, File::create)?;
    let result = salvage(config);
    // Merely opening the engines creates files, so a failure or an intact log needs this too.
    let owner = fs::metadata(root).map_err(io(root))?;
    let restored = restore_owner(root, &owner);
    result.and_then(|lost| restored.map(|()| lost))
}

/// Gives root's files in a directory of another user to that user, whose store could not open them otherwise.
fn restore_owner(directory: &Path, owner: &Metadata) -> Result<(), OpenError> {
    if owner.uid() == ROOT || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    for entry in fs::read_dir(directory).map_err(io(directory))? {
        let path = entry.map_err(io(directory))?.path();
        // Links are not followed, because their targets may be anywhere.
        let found = fs::symlink_metadata(&path).map_err(io(&path))?;
        // The file system keeps this folder at the root of a volume for itself.
        if path.ends_with("lost+found") {
            continue;
        }
        if found.uid() == ROOT {
            lchown(&path, Some(owner.uid()), Some(owner.gid())).map_err(io(&path))?;
        }
        if found.is_dir() {
            restore_owner(&path, owner)?;
        }
    }
    Ok(())
}

fn salvage(config: &Config) -> Result<Option<Vec<Error>>, OpenError> {
    let root = &config.store.data_dir;
    let log = root.join("raft");
    let copy = root.join("raft.salvaged");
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
