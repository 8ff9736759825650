//! Tracks corrupt SST files and keeps compactions away from them until they are deleted.
//!
//! When a read, flush or compaction finds a checksum mismatch, the engine records the file name in
//! `DIRECTORY.damaged`. It also disables compactions, because one that read the file would make
//! RocksDB reject all writes. The caller moves the affected key range to other stores and calls
//! `Engine::discard_corrupt_file`, after which compactions resume. In the meantime, level 0 files
//! accumulate up to [`Rocks::is_level0_stuck`].
//!
//! RocksDB's errors do not name a corrupt blob file. After a failed read, the SST files that may
//! refer to the value count as corrupt instead. A failed compaction gives no key either, so it
//! creates `DIRECTORY.damaged-blob`. Compactions then leave blobs unread for [`BLOB_PAUSE`], in
//! which a consistency check finds the value.
//!
//! RocksDB's `DeleteFilesInRange` deletes only files that are entirely within the range and not in
//! level 0. A corrupt level 0 file therefore requires emptying the data directory.

use super::Rocks;
use super::error_location::{corruption_error, is_blob_corruption, sst_name_in};
use crate::{ColumnFamily, CorruptFile, Error, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Twice the default interval of consistency checks.
const BLOB_PAUSE: Duration = Duration::from_hours(48);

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

    fn blob_marker(&self) -> PathBuf {
        self.list.with_extension("damaged-blob")
    }

    /// Records a background error if a corrupt blob has caused it.
    pub(super) fn record_blob_failure(&self, error: &rocksdb::Error) {
        if is_blob_corruption(error) {
            // If this fails, the corruption is detected again after a restart.
            let _ = fs::write(self.blob_marker(), error.as_ref());
        }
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
        self.record_files(sst_name_in(error.as_ref()));
    }

    /// Returns whether a compaction has recently failed on a corrupt blob.
    pub fn has_unlocated_corruption(&self) -> bool {
        let written = self
            .corrupt_list
            .blob_marker()
            .metadata()
            .and_then(|marker| marker.modified());
        written.is_ok_and(|time| time.elapsed().unwrap_or_default() < BLOB_PAUSE)
    }

    pub(super) fn get_error(
        &self,
        family: ColumnFamily,
        key: &[u8],
        error: &rocksdb::Error,
    ) -> Error {
        self.scan_error(family, (key, &[key, &[0]].concat()), error)
    }

    pub(super) fn scan_error(
        &self,
        family: ColumnFamily,
        (start, end): (&[u8], &[u8]),
        error: &rocksdb::Error,
    ) -> Error {
        if !is_blob_corruption(error) {
            return self.read_error(error);
        }
        let mut files = self.db.live_files().unwrap_or_default();
        // Values move to blob files only when they leave level 0.
        files.retain(|file| {
            file.column_family_name == self.families[usize::from(family.0)]
                && file.level > 0
                && start <= file.end_key.as_deref().unwrap_or_default()
                && (end.is_empty() || file.start_key.as_deref().unwrap_or_default() < end)
        });
        self.record_files(files.iter().filter_map(|file| sst_name_in(&file.name)));
        corruption_error(&self.directory, error)
    }

    fn record_files(&self, found: impl IntoIterator<Item = String>) {
        let mut names = self.corrupt_list.names.lock();
        let before = names.len();
        names.extend(found);
        if names.len() > before {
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
                family: ColumnFamily(u8::try_from(family).unwrap_or(u8::MAX)),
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
