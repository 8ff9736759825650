//! The file of `--cursor-file`, which holds one cursor as text.

use crate::error::{CliError, CliResult, Context};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use yadkv_client::watch::Cursor;

/// More than a cursor in any encoding, so that a wrong file is not read whole.
const BYTES_MAX: u64 = 4096;

/// Returns `None` if the file does not exist. An empty file is an error, because starting now could
/// skip changes.
pub(super) fn load(path: &Path) -> CliResult<Option<Cursor>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.context(path.display())?,
    };
    // This follows a byte-order mark, which Windows tools write.
    match encoding_rs::UTF_8.decode(&bytes).0.trim() {
        "" => Err(CliError(format!(
            "{} is empty: remove it to start without a cursor",
            path.display()
        ))),
        text => text.parse().map(Some).context(path.display()),
    }
}

/// Replaces the file atomically.
pub(super) fn save(path: &Path, cursor: Cursor) -> CliResult {
    let partial = path.with_added_extension("partial");
    let write = || -> io::Result<()> {
        let mut file = File::create(&partial)?;
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_data()?;
        fs::rename(&partial, path)
    };
    write().context(format!("cannot save the cursor in {}", path.display()))
}
