//! A segment file: a [`header`] followed by records.
//!
//! A new file is preallocated and may be zero-filled. Once its records are dead, it is recycled:
//! renamed to a later number and overwritten. On a file system that overwrites in place, both
//! techniques let `fdatasync` skip the metadata write.
//!
//! A file gets its new name before its new header, and holds no valid records in between.

use super::group_commit::SYNCS_MAX;
use super::header::{self, START};
use super::record::ValuePosition;
use super::salt::Salt;
use super::tail::{self, Tail};
use crate::direct::overwrites_in_place;
use crate::{Error, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU32;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One open file for each concurrent fsync. Linux reports a writeback error once per open file
/// description. If two fsyncs shared one, the call whose records were lost could succeed.
pub(super) type Handles = [File];

pub(super) struct Segment {
    pub(super) number: NonZeroU32,
    pub(super) salt: Salt,
    path: PathBuf,
    file: File,
    tail: Mutex<Tail>,
    /// Serializes writes of the tail and records the first failure. A failed write leaves a gap, so
    /// every later one must fail too.
    write_failure: Mutex<Option<String>>,
    /// The offset up to which records have been written to the file.
    written: AtomicU64,
    /// The number of fsyncs.
    syncs: AtomicU64,
    /// The file size when it was opened.
    allocated: u64,
    /// The offset after the last record.
    pub(super) end: AtomicU64,
    /// The size of the values that the index refers to, plus a fixed overhead for each.
    pub(super) live: AtomicU64,
}

impl Segment {
    /// Creates a file and preallocates `bytes`. Zero-filling continues while `keep_filling` returns
    /// true for the offset of the next chunk. The caller must sync the directory.
    pub(super) fn create(
        directory: &Path,
        number: NonZeroU32,
        bytes: u64,
        direct: bool,
        keep_filling: impl FnMut(u64) -> bool,
    ) -> io::Result<Self> {
        let path = directory.join(name(number));
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            // A sparse file also reads as zeros, but its blocks are allocated by later syncs.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes)?,
            allocated => allocated?,
        }
        if direct && overwrites_in_place(directory) {
            tail::zero_fill(&path, bytes, keep_filling)?;
        }
        Self::begin(path, file, number, direct)
    }

    /// Reuses a dead segment under a later number. The rename must be durable before the header
    /// changes, because recovery treats a header with a later number than its file name as corrupt.
    pub(super) fn recycle(
        old: &Path,
        directory: &Path,
        number: NonZeroU32,
        direct: bool,
    ) -> io::Result<Self> {
        let path = directory.join(name(number));
        fs::rename(old, &path)?;
        sync_directory(directory)?;
        let file = File::options().read(true).write(true).open(&path)?;
        Self::begin(path, file, number, direct)
    }

    fn begin(path: PathBuf, file: File, number: NonZeroU32, direct: bool) -> io::Result<Self> {
        let salt = Salt::random();
        let segment = Self::from_file(path, file, direct, number, salt)?;
        segment.resume(0)?;
        segment.append(&[&header::encode(number, salt)])?;
        segment.write_out()?;
        segment.file.sync_all()?;
        Ok(segment)
    }

    /// Opens an existing segment.
    pub(super) fn open(
        directory: &Path,
        number: NonZeroU32,
        salt: Salt,
        direct: bool,
    ) -> io::Result<Self> {
        let path = directory.join(name(number));
        let file = File::options().read(true).write(true).open(&path)?;
        Self::from_file(path, file, direct, number, salt)
    }

    fn from_file(
        path: PathBuf,
        file: File,
        direct: bool,
        number: NonZeroU32,
        salt: Salt,
    ) -> io::Result<Self> {
        Ok(Self {
            number,
            salt,
            tail: Mutex::new(Tail::open(&path, direct)?),
            path,
            allocated: file.metadata()?.len(),
            file,
            write_failure: Mutex::new(None),
            written: AtomicU64::new(u64::MAX),
            syncs: AtomicU64::new(0),
            end: AtomicU64::new(START),
            live: AtomicU64::new(0),
        })
    }

    /// Returns the allocated size, accurate to one block.
    pub(super) fn bytes_on_disk(&self) -> u64 {
        self.allocated.max(self.end.load(Ordering::Relaxed))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether a record of `bytes` must go to the next segment. An empty segment accepts a
    /// record of any size.
    pub(super) fn is_full(&self, bytes: u64, segment_bytes: u64) -> bool {
        let end = self.end.load(Ordering::Relaxed);
        end > START && end + bytes > segment_bytes
    }

    /// Appends a record, which may stay in memory until the next sync.
    pub(super) fn append(&self, record: &[&[u8]]) -> io::Result<()> {
        let end = self.end.load(Ordering::Relaxed);
        self.tail.lock().append(&self.file, end, record)?;
        let bytes: usize = record.iter().map(|piece| piece.len()).sum();
        self.end.store(end + bytes as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Writes the buffered records to the file if they have reached their bound.
    pub(super) fn write_out_if_full(&self) -> io::Result<()> {
        let is_full = self.tail.lock().is_full();
        if is_full { self.write_out() } else { Ok(()) }
    }

    /// Writes the buffered records to the file. Other threads can append meanwhile.
    fn write_out(&self) -> io::Result<()> {
        let mut failure = self.write_failure.lock();
        if let Some(reason) = &*failure {
            return Err(io::Error::other(reason.clone()));
        }
        let Some((file, blocks)) = self.tail.lock().begin_write() else {
            return Ok(());
        };
        let (bytes, at) = blocks.padded();
        let written = file.write_all_at(bytes, at);
        written.inspect_err(|error| *failure = Some(error.to_string()))?;
        self.written.store(blocks.end(), Ordering::Release);
        self.tail.lock().finish_write();
        Ok(())
    }

    /// Prepares to append at offset `end`.
    pub(super) fn resume(&self, end: u64) -> io::Result<()> {
        self.end.store(end, Ordering::Relaxed);
        let written = self.tail.lock().resume(&self.file, end)?;
        self.written.store(written, Ordering::Release);
        Ok(())
    }

    /// Opens the sync handles. Call this before the segment receives records.
    pub(super) fn handles(&self) -> io::Result<Arc<Handles>> {
        let open = |_| File::options().write(true).open(&self.path);
        (0..SYNCS_MAX).map(open).collect()
    }

    /// Makes all records durable. Calls must not overlap.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.sync_with(&self.file)
    }

    /// Makes all records durable. Calls may overlap if each uses a different one of the
    /// [`Handles`].
    pub(super) fn sync_with(&self, handle: &File) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.write_out()?;
        handle.sync_data()
    }

    /// Returns the average number of bytes per fsync, or `None` if there was none since the file
    /// was opened.
    pub(super) fn bytes_per_sync(&self) -> Option<u64> {
        let syncs = self.syncs.load(Ordering::Relaxed);
        self.end.load(Ordering::Relaxed).checked_div(syncs)
    }

    /// Reads a value and verifies its checksum.
    pub(super) fn value(&self, span: ValuePosition) -> Result<Bytes> {
        let offset = u64::from(span.offset);
        let length = span.length as usize;
        let is_written = offset + length as u64 <= self.written.load(Ordering::Acquire);
        let in_memory = if is_written {
            None
        } else {
            self.tail.lock().value(offset, length)
        };
        let value = match in_memory {
            Some(value) => value,
            None => {
                let mut value = vec![0; length];
                let read = self.file.read_exact_at(&mut value, offset);
                read.map_err(|error| Error::Read(format!("{}: {error}", self.path.display())))?;
                value
            }
        };
        if crc32fast::hash(&value) == span.crc {
            Ok(value.into())
        } else {
            Err(corruption(
                &self.path,
                offset,
                "a value does not match its checksum",
            ))
        }
    }

    /// Reads the whole file.
    pub(super) fn bytes(&self) -> Result<Vec<u8>> {
        read(&self.path)
    }
}

/// Returns the numbers of the segments in a directory, in ascending order.
pub(super) fn numbers(directory: &Path) -> Result<Vec<NonZeroU32>> {
    let entries = fs::read_dir(directory).map_err(|error| read_error(directory, &error))?;
    let mut numbers = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| read_error(directory, &error))?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        numbers.extend(number.and_then(|number| number.parse::<NonZeroU32>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the file name of a segment.
pub(super) fn name(number: NonZeroU32) -> String {
    format!("{number:010}.log")
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| read_error(path, &error))
}

pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn read_error(path: &Path, error: &io::Error) -> Error {
    Error::Read(format!("{}: {error}", path.display()))
}

pub(super) fn corruption(path: &Path, offset: u64, reason: &str) -> Error {
    Error::Corrupt {
        place: format!("{} offset {offset}", path.display()),
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::header::Header;
    use rustix::fs::{SeekFrom, seek};

    /// The thread that saw the failure may not have poisoned the journal yet.
    #[test]
    fn no_sync_succeeds_after_a_write_that_failed() {
        let directory = crate::direct::test_directory();
        let made = Segment::create(directory.path(), NonZeroU32::MIN, 1 << 20, true, |_| false);
        let segment = made.expect("a segment");
        // A write at this offset always fails.
        segment.resume(1 << 63).expect("nothing to read");
        segment
            .append(&[b"a record"])
            .expect("the record is buffered");
        for handle in segment.handles().expect("the file is there").iter() {
            assert!(segment.sync_with(handle).is_err());
        }
    }

    /// The file system reports preallocated blocks that were never written as a hole.
    #[test]
    fn zero_filling_continues_until_interrupted() {
        let directory = crate::direct::test_directory();
        assert!(
            overwrites_in_place(directory.path()),
            "this test needs a file system that overwrites in place: set TMPDIR to a directory \
             on ext4 or XFS"
        );
        let bytes = (1 << 20) + 5000;
        for (number, end) in [(1, bytes), (2, 1 << 19)] {
            let number = NonZeroU32::new(number).expect("a number");
            let made = Segment::create(directory.path(), number, bytes, true, |at| at < end);
            let segment = made.expect("a segment");
            let hole =
                seek(&segment.file, SeekFrom::Hole(0)).expect("the offset of the first hole");
            assert!(hole >= end, "written up to {hole} instead of {end}");
            let content = segment.bytes().expect("readable");
            assert!(content.len() as u64 >= bytes);
            assert_eq!(header::decode(&content, number), Header::Own(segment.salt));
            assert!(content[START as usize..].iter().all(|byte| *byte == 0));
        }
    }
}
