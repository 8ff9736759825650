//! An incomplete export: the data is in `FILE.partial` and its range in `FILE.partial.json`.
//!
//! An export of the same range and cluster keeps the existing complete lines if the cluster still has exactly
//! those, appends the rest and renames the file to `FILE`. The range file exists whenever the data file has content. A file
//! lock excludes concurrent exports.
//!
//! After a power loss the data file may contain garbage, so it is truncated at the first line that
//! an export could not have written.

use crate::error::{CliResult, Context};
use crate::output::notice;
use crate::text::escape;
use anyhow::bail;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use yadkv_import::tsv::{FileFormat, Records};
use yadkv_proto::checksum::RowChecksum;

/// The format version of the range file.
const FORMAT: u64 = 1;
/// The mode of new files, which have keys and values.
const PRIVATE: u32 = 0o600;
/// The number of records that are parsed to recognise an existing file as an export.
const SAMPLE_RECORDS: usize = 1000;

/// The exported key range.
#[derive(Clone, Debug)]
pub(super) struct Range {
    /// Identifies the cluster and key space.
    pub(super) target: String,
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl Range {
    pub(super) fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        (self.start.clone(), self.end.clone())
    }

    fn json(&self) -> Value {
        json!({
            "format": FORMAT,
            "target": self.target,
            "start": escape(&self.start),
            "end": escape(&self.end),
        })
    }
}

/// The records that an interrupted export has written.
pub(super) struct Written {
    pub(super) checksum: RowChecksum,
    /// The smallest key after them.
    pub(super) next_key: Vec<u8>,
}

/// The files of an export in progress.
pub(super) struct Partial {
    file: File,
    path: PathBuf,
    /// The path of the range file.
    range: PathBuf,
    /// The path of the finished export.
    destination: PathBuf,
}

/// Refuses the file of an export that has not ended.
pub(super) fn check_finished(file: &Path) -> CliResult {
    if file
        .extension()
        .is_some_and(|extension| extension == "partial")
        && next_to(file, ".json").exists()
    {
        anyhow::bail!(
            "{} is an unfinished export: repeat the export to finish it, or rename the file to import that part",
            file.display()
        );
    }
    Ok(())
}

fn next_to(file: &Path, ending: &str) -> PathBuf {
    let mut path = OsString::from(file);
    path.push(ending);
    path.into()
}

/// Checks the file that an export will replace, and fails if it is not a complete export.
pub(super) fn check_destination(destination: &Path) -> CliResult {
    let name = destination.display();
    let Ok(mut file) = File::open(destination) else {
        return Ok(());
    };
    let bytes = file.metadata().context(&name)?.len();
    let mut last = [b'\n'];
    if bytes > 0 {
        file.seek(SeekFrom::End(-1)).context(&name)?;
        file.read_exact(&mut last).context(&name)?;
        file.rewind().context(&name)?;
    }
    if last != [b'\n'] {
        bail!(
            "{name} ends in the middle of a line: refusing to replace a file that is not an export: choose another file"
        );
    }
    let any_export = FileFormat {
        with_ttl: true,
        ..FileFormat::plain()
    };
    let mut records = Records::new(BufReader::new(file), name.to_string(), any_export);
    for _ in 0..SAMPLE_RECORDS {
        match records.next() {
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(failure) => {
                bail!(
                    "{failure}: refusing to replace a file that is not an export: choose another file"
                );
            }
        }
    }
    Ok(())
}

impl Partial {
    /// Opens or creates the partial file for a destination. Content from another range is
    /// discarded.
    pub(super) fn open(destination: &Path, range: &Range) -> CliResult<Self> {
        let path = next_to(destination, ".partial");
        let name = path.display().to_string();
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(PRIVATE)
            .open(&path)
            .context(&name)?;
        let is_taken = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        let known = file.metadata().context(&name)?;
        // Another export may have finished and renamed the file between `open` and `try_lock`.
        let is_here = fs::metadata(&path).is_ok_and(|here| here.ino() == known.ino());
        if is_taken || !is_here {
            let reason = "another export is writing it: wait for it, or choose another file";
            bail!("{name}: {reason}");
        }
        let range_file = next_to(&path, ".json");
        // An export writes its range file before any data, so this file is somebody else's.
        if known.len() > 0 && !range_file.exists() {
            bail!("{name} is not an interrupted export: move it away, or choose another file");
        }
        if let Ok(before) = destination.metadata() {
            // Whoever could read the previous export, and no one else, can read the new one.
            file.set_permissions(before.permissions()).context(&name)?;
        }
        let partial = Self {
            file,
            range: range_file,
            path,
            destination: destination.to_owned(),
        };
        let written = fs::read_to_string(&partial.range).unwrap_or_default();
        let written: Value = serde_json::from_str(&written).unwrap_or_default();
        if written != range.json() {
            if known.len() > 0 {
                notice!(
                    "yadkv: {name} belongs to another range, cluster or snapshot: starting over"
                );
            }
            partial.file.set_len(0).context(&name)?;
            partial.file.sync_all().context(&name)?;
            let mut options = File::options();
            let file = options
                .write(true)
                .create(true)
                .truncate(true)
                .mode(PRIVATE)
                .open(&partial.range);
            let written =
                file.and_then(|mut file| file.write_all(range.json().to_string().as_bytes()));
            written.context(partial.range.display())?;
        }
        Ok(partial)
    }

    /// Seeks past the valid records, if there are any.
    pub(super) fn resume(&mut self, with_ttl: bool) -> CliResult<Option<Written>> {
        let name = self.path.display().to_string();
        let mut records = Records::new(
            BufReader::new(&self.file),
            name,
            FileFormat {
                with_ttl,
                ..FileFormat::plain()
            },
        );
        let (mut checksum, mut end, mut last) = (RowChecksum::default(), 0, None);
        while let Ok(Some(record)) = records.next() {
            let mut written = Vec::new();
            record.push_line(&mut written, with_ttl);
            // A remaining TTL is out of date by now.
            if records.lines() != written || last.as_ref() >= Some(&record.key) || record.ttl_s != 0
            {
                break;
            }
            end = records.position().offset;
            checksum.add(&record.key, &record.value, 0);
            last = Some(record.key);
        }
        drop(records);
        self.truncate(end)?;
        Ok(last.map(|key| Written {
            checksum,
            next_key: [&key[..], &[0]].concat(),
        }))
    }

    /// Keeps the first bytes, and appends after them.
    pub(super) fn truncate(&mut self, bytes: u64) -> CliResult {
        self.file.set_len(bytes).context(self.path.display())?;
        self.file
            .seek(SeekFrom::End(0))
            .context(self.path.display())?;
        Ok(())
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the completed export and renames it to the destination.
    pub(super) fn finish(self) -> CliResult {
        let name = self.destination.display();
        self.file.sync_all().context(&name)?;
        let is_replaced = self.destination.exists();
        fs::rename(&self.path, &self.destination).context(&name)?;
        fs::remove_file(&self.range).context(self.range.display())?;
        let folder = self
            .destination
            .parent()
            .filter(|folder| *folder != Path::new(""));
        let folder =
            File::open(folder.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
        folder.context(&name)?;
        if is_replaced {
            notice!("yadkv: {name}: replaced the previous export");
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn range(start: &str) -> Range {
        Range {
            target: "cluster 7".into(),
            start: start.into(),
            end: Vec::new(),
        }
    }

    #[test]
    fn only_the_same_range_is_resumed() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("out.tsv");
        fs::write(&destination, "before\t1\n").unwrap();
        let resume = |range: &Range| {
            let written = Partial::open(&destination, range)
                .unwrap()
                .resume(false)
                .unwrap();
            written.map_or((0, None), |found| {
                (found.checksum.rows, Some(found.next_key))
            })
        };
        let write = |text: &str| {
            let partial = Partial::open(&destination, &range("a")).unwrap();
            partial.file.set_len(0).unwrap();
            partial.file().write_all(text.as_bytes()).unwrap();
        };
        assert_eq!(resume(&range("a")), (0, None));
        write("a\t1\nb\t2\nc\\x0");
        assert_eq!(resume(&range("a")), (2, Some(b"b\0".to_vec())));
        // A lost disk page leaves zeros with valid data after them.
        write("a\t1\nb\t\0\0\0\nc\t3\n");
        assert_eq!(resume(&range("a")), (1, Some(b"a\0".to_vec())));
        assert_eq!(resume(&range("b")), (0, None));
        assert_eq!(resume(&range("a")), (0, None), "the content was discarded");
        write("a\t1\nb\t2\tttl=60\nc\t3\n");
        assert_eq!(resume(&range("a")), (1, Some(b"a\0".to_vec())));
        let mut other = range("a");
        write("a\t1\n");
        other.target = "cluster 8".into();
        assert_eq!(resume(&other), (0, None));
        assert_eq!(fs::read_to_string(&destination).unwrap(), "before\t1\n");
    }

    #[test]
    fn finished_export_replaces_the_previous_one() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("out.tsv");
        fs::write(&destination, "before\t1\n").unwrap();
        fs::set_permissions(&destination, Permissions::from_mode(0o600)).unwrap();
        let partial = Partial::open(&destination, &range("a")).unwrap();
        let second = Partial::open(&destination, &range("a")).err().unwrap();
        assert!(second.to_string().contains("another export"), "{second}");
        partial.file().write_all(b"a\t1\n").unwrap();
        partial.finish().unwrap();
        assert_eq!(fs::read_to_string(&destination).unwrap(), "a\t1\n");
        assert_eq!(destination.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_foreign_file_with_the_name_of_the_partial_one_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let foreign = folder.path().join("out.partial");
        fs::write(&foreign, "precious").unwrap();
        let opened = Partial::open(&folder.path().join("out"), &range("a"));
        assert_eq!(fs::read_to_string(&foreign).unwrap(), "precious");
        let error = opened.err().unwrap().to_string();
        assert!(error.contains("is not an interrupted export"), "{error}");
    }

    #[test]
    fn other_files_are_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("out.tsv");
        check_destination(&destination).unwrap();
        for whole in ["", "a\t1\nb\t2\n"] {
            fs::write(&destination, whole).unwrap();
            check_destination(&destination).unwrap();
            assert_eq!(fs::read_to_string(&destination).unwrap(), whole);
        }
        for other in [
            "a\t1\nsomething else\nmore\n",
            "notes\n",
            "two\nlines",
            "a\t1\nb\t2",
        ] {
            fs::write(&destination, other).unwrap();
            assert!(check_destination(&destination).is_err(), "{other}");
            assert_eq!(fs::read_to_string(&destination).unwrap(), other);
        }
    }
}
