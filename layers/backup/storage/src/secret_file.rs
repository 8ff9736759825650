//! Reads the small text files that hold credentials and private keys.

use std::io::Read;
use std::path::Path;
use yadkv_backup::{Error, Result};

const BYTES_MAX: u64 = 1 << 20;

/// Reads a file as editors save it: with a byte-order mark, in UTF-16, or with any line ends.
pub(crate) fn read(path: &Path) -> Result<String> {
    let fail = |reason: String| Error::Refused(format!("{}: {reason}", path.display()));
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| fail(error.to_string()))? as u64 > BYTES_MAX {
        return Err(fail("the file is larger than 1 MiB: check its path".into()));
    }
    Ok(encoding_rs::UTF_8
        .decode(&bytes)
        .0
        .replace("\r\n", "\n")
        .replace('\r', "\n"))
}
