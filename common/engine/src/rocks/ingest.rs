//! SST ingestion: the implementation of [`Ingest`] for RocksDB.
//!
//! ```text
//! kv/                       the database
//! kv.staged/NAME/FAMILY     an unfinished set, with one SST file per column family
//! kv.staged/NAME.ready/     a finished set, renamed once all its files are durable
//! ```
//!
//! To ingest a file, the engine creates a hard link and lets RocksDB move the link into the
//! database. RocksDB does not modify the file (see `IngestExternalFileOptions`), so nothing is
//! copied and the set can be ingested again. RocksDB first flushes any overlapping memtables.
//!
//! Every block is read back and verified before a set counts as finished. RocksDB's own
//! `verify_checksums_before_ingest` would be too late, because the caller deletes its old data before it ingests.
//! Later corruption is detected like that of any other file.

use super::error_location::corruption_error;
use super::{Rocks, files};
use crate::ingest::{Ingest, IngestWriter, OrderCheck};
use crate::{ColumnFamily, Error, Result};
use rocksdb::{IngestExternalFileOptions, SstFileWriter};
use std::fs::File;
use std::path::{Path, PathBuf};

const READY: &str = ".ready";
/// The extension of the hard link that RocksDB ingests.
const LINK: &str = "link";

impl Rocks {
    fn staging_dir(&self) -> PathBuf {
        let mut name = self.directory.clone().into_os_string();
        name.push(".staged");
        name.into()
    }

    fn finished_dir(&self, name: &str) -> PathBuf {
        self.staging_dir().join(format!("{name}{READY}"))
    }

    fn corrupt(place: &Path, reason: impl std::fmt::Display) -> Error {
        Error::Corrupt {
            place: place.display().to_string(),
            reason: reason.to_string(),
        }
    }
}

impl Ingest for Rocks {
    fn stage(&self, name: &str) -> Result<Box<dyn IngestWriter + '_>> {
        self.discard(name)?;
        let folder = self.staging_dir().join(name);
        std::fs::create_dir_all(&folder).map_err(|error| io_error(&folder, &error))?;
        Ok(Box::new(SstIngestWriter {
            engine: self,
            name: name.to_owned(),
            folder,
            order: OrderCheck::default(),
            table: None,
        }))
    }

    fn ingest(&self, name: &str) -> Result<()> {
        self.check_poison()?;
        let folder = self.finished_dir(name);
        if !folder.is_dir() {
            return Err(Self::corrupt(&folder, "the staged set is missing"));
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        for (number, family) in self.families.iter().enumerate() {
            let table = folder.join(number.to_string());
            if !table.exists() {
                continue;
            }
            let link = folder.join(format!("{number}.{LINK}"));
            remove(std::fs::remove_file(&link)).map_err(|error| io_error(&link, &error))?;
            std::fs::hard_link(&table, &link).map_err(|error| io_error(&link, &error))?;
            self.db
                .ingest_external_file_cf_opts(self.handle(family), &options, vec![&link])
                .map_err(|error| match error.kind() {
                    rocksdb::ErrorKind::Corruption => corruption_error(&folder, &error),
                    _ => self.poison(&error),
                })?;
        }
        Ok(())
    }

    fn discard(&self, name: &str) -> Result<()> {
        for folder in [self.staging_dir().join(name), self.finished_dir(name)] {
            remove(std::fs::remove_dir_all(&folder)).map_err(|error| io_error(&folder, &error))?;
        }
        Ok(())
    }

    fn staged(&self) -> Result<Vec<String>> {
        let folder = self.staging_dir();
        let entries = match std::fs::read_dir(&folder) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(io_error(&folder, &error)),
        };
        let names = entries.flatten().map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.strip_suffix(READY).unwrap_or(&name).to_owned()
        });
        let mut names: Vec<_> = names.collect();
        names.sort();
        names.dedup();
        Ok(names)
    }
}

/// Writes the SST files of a staged set.
struct SstIngestWriter<'a> {
    engine: &'a Rocks,
    name: String,
    folder: PathBuf,
    order: OrderCheck,
    /// The SST file that is being written, and its column family.
    table: Option<(ColumnFamily, SstFileWriter<'a>)>,
}

impl SstIngestWriter<'_> {
    fn close(&mut self) -> Result<()> {
        let Some((family, mut writer)) = self.table.take() else {
            return Ok(());
        };
        let path = self.folder.join(family.0.to_string());
        writer
            .finish()
            .map_err(|error| io_error(&path, &error))
            .and_then(|()| sync(&path))
    }
}

impl IngestWriter for SstIngestWriter<'_> {
    fn put(&mut self, family: ColumnFamily, key: &[u8], value: &[u8]) -> Result<()> {
        self.order.check_next(family, key)?;
        if self.table.as_ref().is_none_or(|(open, _)| *open != family) {
            self.close()?;
            let path = self.folder.join(family.0.to_string());
            let options = self.engine.table_options.get(usize::from(family.0));
            let Some(options) = options else {
                return Err(Error::Read(format!("unknown column family {}", family.0)));
            };
            let writer = SstFileWriter::create(options);
            writer
                .open(&path)
                .map_err(|error| io_error(&path, &error))?;
            self.table = Some((family, writer));
        }
        match &mut self.table {
            Some((_, writer)) => writer
                .put(key, value)
                .map_err(|error| io_error(&self.folder, &error)),
            None => Ok(()),
        }
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        self.close()?;
        for number in 0..self.engine.families.len() {
            let table = self.folder.join(number.to_string());
            if table.exists() {
                files::verify_table(&table).map_err(|reason| Rocks::corrupt(&table, reason))?;
            }
        }
        sync(&self.folder)?;
        let ready = self.engine.finished_dir(&self.name);
        std::fs::rename(&self.folder, &ready).map_err(|error| io_error(&ready, &error))?;
        sync(&self.engine.staging_dir())
    }
}

fn sync(path: &Path) -> Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| io_error(path, &error))
}

/// Builds an error that does not poison the engine. No acknowledged write depends on a staged set,
/// and its sender retries.
fn io_error(path: &Path, error: &dyn std::fmt::Display) -> Error {
    Error::Read(format!("{}: {error}", path.display()))
}

fn remove(result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
