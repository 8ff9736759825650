//! The file of `--cursor-file`, which holds one cursor or resume point as text.

use crate::error::{CliResult, Context};
use anyhow::anyhow;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use yadkv_client::watch::ResumePoint;

/// More than a resume point in any encoding, so that a wrong file is not read whole.
const BYTES_MAX: u64 = 256 << 10;

/// Returns `None` if the file does not exist. An empty file is an error, because starting now could
/// skip changes.
pub(super) fn load(path: &Path) -> CliResult<Option<ResumePoint>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.context(path.display())?,
    };
    // This follows a byte-order mark, which Windows tools write.
    match encoding_rs::UTF_8.decode(&bytes).0.trim() {
        "" => Err(anyhow!(
            "{} is empty: remove it to start without a cursor",
            path.display()
        )),
        text => text.parse().map(Some).context(path.display()),
    }
}

/// Replaces the file atomically. It keeps its permissions, and a symbolic link keeps its target.
pub(super) fn save(path: &Path, cursor: &ResumePoint) -> CliResult {
    let write = || -> io::Result<()> {
        let existing = match fs::canonicalize(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?),
        };
        let target = existing.as_deref().unwrap_or(path);
        let partial = target.with_added_extension("partial");
        let mut file = File::create(&partial)?;
        if existing.is_some() {
            file.set_permissions(fs::metadata(target)?.permissions())?;
        }
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_data()?;
        fs::rename(&partial, target)
    };
    write().context(format!("cannot save the cursor in {}", path.display()))
}
