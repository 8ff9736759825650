//! Direct I/O (`O_DIRECT`) for SST files and the Raft log.
//!
//! Flushes and compactions write each SST file once, in large chunks, and the block cache holds the
//! parts that are read again. Log entries are rarely read at all. The page cache would therefore
//! only add a copy of each byte and fill up with unused data.
//!
//! Some file systems, such as older versions of tmpfs, do not support direct I/O. Both engines
//! probe for it when they open, and fall back to buffered I/O.

mod buffer;

pub(crate) use buffer::Buffer;
#[cfg(test)]
pub(crate) use buffer::POOLED_BYTES;
#[cfg(feature = "rocks")]
pub(crate) use buffer::SCAN_BYTES;

use rustix::fs::OFlags;
use std::fs::{self, File};
use std::io::Result;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// A write size and alignment that every device accepts.
pub(crate) const BLOCK: usize = 4096;

/// Probes for direct I/O by writing one block to a temporary file. Any error yields `false`. If the
/// directory is not writable at all, opening the database reports that.
pub(crate) fn is_supported(directory: &Path) -> bool {
    let path = directory.join("direct-write-test");
    let written = write_block(&path);
    // A leftover file is harmless, and the next probe overwrites it.
    let _ = fs::remove_file(&path);
    written.is_ok()
}

fn write_block(path: &Path) -> Result<()> {
    File::create(path)?;
    open(path)?.write_all_at(&Buffer::new(BLOCK)[..BLOCK], 0)
}

/// Opens a file for direct I/O. Writes must consist of whole blocks in block-aligned memory.
pub(crate) fn open(path: &Path) -> Result<File> {
    let direct = OFlags::DIRECT.bits().cast_signed();
    File::options().write(true).custom_flags(direct).open(path)
}

/// The same for reads.
#[cfg(feature = "rocks")]
pub(crate) fn open_for_reads(path: &Path) -> Result<File> {
    let direct = OFlags::DIRECT.bits().cast_signed();
    File::options().read(true).custom_flags(direct).open(path)
}

/// Returns the alignment that direct reads of a file need, which is [`BLOCK`] unless the kernel names a smaller one.
#[cfg(feature = "rocks")]
pub(crate) fn read_alignment(path: &Path) -> usize {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::DIOALIGN);
    // Before Linux 6.1, both are 0.
    match found.map(|file| file.stx_dio_offset_align.max(file.stx_dio_mem_align) as usize) {
        Ok(bytes @ 1..BLOCK) => bytes,
        _ => BLOCK,
    }
}

/// The magic numbers of file systems that do not overwrite in place, so that zero-filling a file
/// gains nothing: btrfs, ZFS, bcachefs and F2FS. They come from `linux/magic.h` and the ZFS and
/// bcachefs sources.
const COPY_ON_WRITE_FILE_SYSTEMS: [u32; 4] = [0x9123_683E, 0x2FC1_2FC1, 0xCA45_1A4E, 0xF2F5_2010];

/// Returns whether the file system overwrites blocks in place, or `false` if its type is unknown.
pub(crate) fn overwrites_in_place(directory: &Path) -> bool {
    let kind = rustix::fs::statfs(directory).map(|found| found.f_type);
    kind.is_ok_and(|kind| {
        !COPY_ON_WRITE_FILE_SYSTEMS
            .iter()
            .any(|other| i128::from(kind) == i128::from(*other))
    })
}

/// Returns a temporary directory for a test of direct I/O, and fails the test if its file system has none.
#[cfg(test)]
pub(crate) fn test_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    assert!(
        is_supported(directory.path()),
        "this test needs direct I/O: set TMPDIR to a directory on ext4 or XFS"
    );
    directory
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_cleans_up_and_treats_errors_as_unsupported() {
        let directory = tempfile::tempdir().expect("a directory");
        let _ = is_supported(directory.path());
        assert_eq!(directory.path().read_dir().expect("readable").count(), 0);
        assert!(!is_supported(&directory.path().join("missing")));
    }
}
