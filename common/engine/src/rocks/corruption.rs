//! Tracks corrupt SST files and keeps compactions away from them until they are deleted.
//!
//! When a read, flush or compaction finds a checksum mismatch, the engine records the file name in
//! `DIRECTORY.damaged`. It also disables compactions, because one that read the file would make
//! RocksDB reject all writes. The caller moves the affected key range to other stores and calls
//! `Engine::discard_corrupt_file`, after which compactions resume. In the meantime, level 0 files
//! accumulate and eventually stall writes.
//!
//! RocksDB's `DeleteFilesInRange` deletes only files that are entirely within the range and not in
//! level 0. A corrupt level 0 file therefore requires emptying the data directory.

use super::Rocks;
use super::error_location::sst_name_in;
use crate::{CorruptFile, Error, Family, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// The names of a database's corrupt files.
pub(super) struct CorruptFileList {
    list: PathBuf,
    names: Mutex<BTreeSet<String>>,
}

impl CorruptFileList {
    /// Loads the names recorded by earlier runs.
    pub(super) fn load(directory: &Path) -> Result<Self> {
        let mut list = directory.to_path_buf().into_os_string();
        list.push(".damaged");
        let list = PathBuf::from(list);
        let names = match fs::read_to_string(&list) {
            Ok(text) => text.lines().map(str::to_owned).collect(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => BTreeSet::new(),
            Err(error) => return Err(io_error(&list, &error)),
        };
        Ok(Self {
            list,
            names: Mutex::new(names),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names.lock().is_empty()
    }

    /// Persists the list, so that compactions stay disabled after a restart.
    fn save(&self, names: &BTreeSet<String>) -> std::io::Result<()> {
        if names.is_empty() {
            return fs::remove_file(&self.list);
        }
        let lines: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut file = File::create(&self.list)?;
        file.write_all(lines.join("\n").as_bytes())?;
        file.sync_all()
    }
}

fn io_error(list: &Path, error: &std::io::Error) -> Error {
    Error::Open {
        directory: list.display().to_string(),
        reason: error.to_string(),
    }
}

impl Rocks {
    /// Records the SST file that an error names, if any.
    pub(super) fn record_corruption(&self, error: &rocksdb::Error) {
        let Some(name) = sst_name_in(error.as_ref()) else {
            return;
        };
        let mut names = self.corrupt_list.names.lock();
        if names.insert(name) {
            self.set_compactions(false);
            // If saving fails, the corruption is detected again after a restart.
            let _ = self.corrupt_list.save(&names);
        }
    }

    fn set_compactions(&self, on: bool) {
        let value = if on { "false" } else { "true" };
        for family in &self.families {
            let options = [("disable_auto_compactions", value)];
            // On failure the old setting remains, so a compaction may hit the corruption and stop
            // all writes.
            let _ = self.db.set_options_cf(self.handle(family), &options);
        }
    }

    pub(super) fn live_corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        let mut names = self.corrupt_list.names.lock();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let live = self
            .db
            .live_files()
            .map_err(|error| self.read_error(&error))?;
        let mut found = Vec::new();
        for file in live {
            let name = file.name.trim_start_matches('/').to_owned();
            let family = self
                .families
                .iter()
                .position(|one| *one == file.column_family_name);
            let (Some(family), true) = (family, names.contains(&name)) else {
                continue;
            };
            found.push(CorruptFile {
                name,
                // There are at most 256 column families.
                family: Family(u8::try_from(family).unwrap_or(u8::MAX)),
                first: Bytes::from(file.start_key.unwrap_or_default()),
                last: Bytes::from(file.end_key.unwrap_or_default()),
            });
        }
        if found.is_empty() {
            names.clear();
            let _ = self.corrupt_list.save(&names);
            self.set_compactions(true);
        }
        Ok(found)
    }

    pub(super) fn discard_file(&self, file: &CorruptFile) -> Result<bool> {
        self.check_poison()?;
        let family = self.family(file.family);
        self.db
            .delete_file_in_range_cf(family, &file.first, &file.last)
            .map_err(|error| Error::Read(error.to_string()))?;
        Ok(!self.live_corrupt_files()?.contains(file))
    }
}
