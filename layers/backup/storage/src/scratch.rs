//! Storage for the sorted runs of a bulk import, in one temporary file without a name.
//!
//! No other user can open the file, and the operating system frees it however the process ends.

use crate::failure;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use yadkv_backup::storage::{Listing, Storage};
use yadkv_backup::{Error, Result};

/// The calls block, but only on the page cache, because nothing is synced.
pub struct Scratch {
    file: File,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The bytes of the file that each object has.
    objects: BTreeMap<String, Range<u64>>,
    end: u64,
}

impl Scratch {
    /// Creates the file in the temporary directory.
    pub fn new() -> Result<Self> {
        Ok(Self {
            file: tempfile::tempfile().map_err(|error| failed(&error))?,
            state: Mutex::default(),
        })
    }

    fn read(&self, name: &str) -> Result<Option<Bytes>> {
        let Some(extent) = self.state.lock().objects.get(name).cloned() else {
            return Ok(None);
        };
        let mut bytes = vec![0; (extent.end - extent.start) as usize];
        let read = self.file.read_exact_at(&mut bytes, extent.start);
        read.map_err(|error| failed(&error))?;
        Ok(Some(bytes.into()))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut state = self.state.lock();
        let extent = state.end..state.end + bytes.len() as u64;
        let written = self.file.write_all_at(bytes, extent.start);
        written.map_err(|error| failed(&error))?;
        state.end = extent.end;
        state.objects.insert(name.to_owned(), extent);
        Ok(())
    }
}

fn failed(error: &std::io::Error) -> Error {
    let folder = std::env::temp_dir();
    let what = format!(
        "cannot sort in {}, which TMPDIR can change",
        folder.display()
    );
    failure::of_io(&what, error)
}

fn unsupported<T: Send + 'static>() -> BoxFuture<'static, Result<T>> {
    ready(Err(Error::Refused(
        "the files of a sort have no catalog".into(),
    )))
    .boxed()
}

impl Storage for Scratch {
    fn get<'a>(&'a self, name: &'a str, _: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        ready(self.read(name)).boxed()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        ready(self.write(name, &bytes)).boxed()
    }

    fn create<'a>(&'a self, _: &'a str, _: Bytes) -> BoxFuture<'a, Result<bool>> {
        unsupported()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        if let Some(extent) = self.state.lock().objects.remove(name) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // A file system without holes keeps the space until the import ends.
            if let Err(error) =
                fallocate(&self.file, flags, extent.start, extent.end - extent.start)
            {
                tracing::debug!(%error, "cannot free a part of the temporary file");
            }
        }
        ready(Ok(())).boxed()
    }

    fn list<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Listing>> {
        unsupported()
    }
}
