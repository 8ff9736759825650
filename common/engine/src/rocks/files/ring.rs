//! Reads from several files with one system call and one sleep, through io_uring(7).
//!
//! Each thread has its own ring. Where the kernel or a container refuses one, the reads run one after another.

use crate::direct::{Buffer, SCAN_BYTES};
use io_uring::{IoUring, opcode, types};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The number of reads in flight per thread. Further ones wait for those.
const ENTRIES: usize = 32;

thread_local! {
    static RING: RefCell<Option<IoUring>> = RefCell::new(create().ok());
}

pub(super) struct Read {
    pub(super) file: Arc<File>,
    pub(super) offset: u64,
    /// Its place in the buffer.
    pub(super) target: Range<usize>,
    /// The result. It is short at the end of the file, and 0 after an error, which the ordinary read then reports.
    pub(super) bytes: usize,
}

fn create() -> io::Result<IoUring> {
    // With these flags of Linux 6.1, only the last completion wakes the thread.
    let mut builder = IoUring::builder();
    let deferring = builder.setup_single_issuer().setup_defer_taskrun();
    let entries = ENTRIES as u32;
    deferring.build(entries).or_else(|_| IoUring::new(entries))
}

/// Performs all reads into the buffer of a scan. Their targets must not overlap.
pub(super) fn read_all(reads: &mut [Read], buffer: &mut Buffer) {
    for reads in reads.chunks_mut(ENTRIES) {
        RING.with_borrow_mut(|slot| {
            let Some(ring) = slot.as_mut().filter(|_| reads.len() > 1) else {
                return read_in_turn(reads, buffer);
            };
            if read_together(ring, reads, buffer).is_err() {
                // The kernel may still write to the buffer, so nobody may ever use that memory again.
                let mut copy = Buffer::for_scan();
                copy[..SCAN_BYTES].copy_from_slice(&buffer[..SCAN_BYTES]);
                std::mem::forget(std::mem::replace(buffer, copy));
                *slot = None;
                read_in_turn(reads, buffer);
            }
        });
    }
}

fn read_in_turn(reads: &mut [Read], buffer: &mut Buffer) {
    for read in reads {
        let target = &mut buffer[read.target.clone()];
        read.bytes = read.file.read_at(target, read.offset).unwrap_or(0);
    }
}

/// After an error, reads may be in flight.
fn read_together(ring: &mut IoUring, reads: &mut [Read], buffer: &mut Buffer) -> io::Result<()> {
    let memory = buffer.as_mut_ptr();
    let capacity = buffer.len();
    for (number, read) in reads.iter().enumerate() {
        let target = &read.target;
        assert!(target.start <= target.end && target.end <= capacity);
        let start = memory.wrapping_add(target.start);
        let entry = opcode::Read::new(types::Fd(read.file.as_raw_fd()), start, target.len() as u32);
        let entry = entry.offset(read.offset).build().user_data(number as u64);
        // SAFETY: The target lies within the buffer. This function returns only when the read has completed, or with an
        // error, after which the caller leaks the buffer.
        unsafe { ring.submission().push(&entry) }.map_err(io::Error::other)?;
    }
    while ring.completion().len() < reads.len() {
        match ring.submit_and_wait(reads.len()) {
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
    for completion in ring.completion() {
        let bytes = usize::try_from(completion.result()).unwrap_or(0);
        reads[completion.user_data() as usize].bytes = bytes;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn reads_give_the_same_bytes_with_and_without_a_ring() {
        let contents = Vec::from_iter((0..10_000_u32).map(|number| (number % 251) as u8));
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(&contents).expect("a write");
        let file = Arc::new(file);
        let unreadable = Arc::new(File::open("/").expect("a directory"));
        for ring in [create().ok(), None] {
            RING.set(ring);
            let read = |number: usize| Read {
                file: file.clone(),
                offset: number as u64 * 130,
                target: number * 200..(number + 1) * 200,
                bytes: usize::MAX,
            };
            // They need three rounds, and the last ones reach past the end.
            let mut reads = Vec::from_iter((0..80).map(read));
            reads[5].file = unreadable.clone();
            let mut buffer = Buffer::for_scan();
            read_all(&mut reads, &mut buffer);
            assert_eq!(reads.remove(5).bytes, 0);
            for read in reads {
                let rest = contents.get(read.offset as usize..).unwrap_or_default();
                assert_eq!(
                    buffer[read.target][..read.bytes],
                    rest[..rest.len().min(200)]
                );
            }
        }
    }
}
