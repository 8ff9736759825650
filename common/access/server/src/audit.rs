//! The audit log: `audit.log` in the server's data directory, with one JSON object per line.
//!
//! A full or stalled disk delays an action by at most [`WRITE_TIMEOUT`] and does not prevent it, because
//! that is when an admin must be able to act. The line then goes to the server's ordinary log.

use crate::Principal;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;

const FILE: &str = "audit.log";
/// The size at which the file is renamed to `audit.log.1`.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The number of renamed files. The oldest is deleted.
const OLD_FILES: u32 = 3;
/// The most bytes of an action's arguments or result that a line has.
const TEXT_BYTES_MAX: usize = 2048;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of lines that may wait for the disk.
const WAITING_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    path: Arc<Mutex<PathBuf>>,
    waiting: Arc<Semaphore>,
}

/// Builds a line. `name` and `text` are those of the field that depends on the event.
pub(crate) fn line(
    event: &str,
    principal: &Principal,
    action: &str,
    name: &str,
    text: &str,
) -> Value {
    let shortened = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
    json!({
        "time": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "event": event,
        "principal": *principal.name,
        "fingerprint": *principal.fingerprint,
        "address": principal.address.map(|address| address.to_string()),
        "action": shortened(action),
        name: shortened(text),
    })
}

impl AuditLog {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            path: Arc::new(Mutex::new(directory.join(FILE))),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Returns a guard that appends a line unless it is cancelled.
    pub(crate) fn write_on_drop<F: FnOnce() -> Value>(&self, line: F) -> WriteOnDrop<'_, F> {
        WriteOnDrop(self, Some(line))
    }

    /// Starts to append a line. The future completes once it is durable, and may be dropped.
    pub(crate) fn write(&self, line: Value) -> impl Future<Output = ()> + use<> {
        let path = self.path.clone();
        let permit = self.waiting.clone().try_acquire_owned();
        let failed = |line: &Value, error: &dyn std::fmt::Display| tracing::warn!(%error, %line, "cannot write the audit log");
        let writing = permit
            .inspect_err(|_| failed(&line, &"too many lines are waiting for the disk"))
            .map(|permit| {
                tokio::task::spawn_blocking(move || {
                    if let Err(error) = append(&path.lock(), &line, FILE_BYTES_MAX) {
                        failed(&line, &error);
                    }
                    drop(permit);
                })
            });
        async move {
            if let Ok(writing) = writing {
                // After the timeout, the write continues in the background.
                let _ = tokio::time::timeout(WRITE_TIMEOUT, writing).await;
            }
        }
    }
}

pub(crate) struct WriteOnDrop<'a, F: FnOnce() -> Value>(&'a AuditLog, Option<F>);

impl<F: FnOnce() -> Value> WriteOnDrop<'_, F> {
    pub(crate) fn cancel(mut self) {
        self.1 = None;
    }
}

impl<F: FnOnce() -> Value> Drop for WriteOnDrop<'_, F> {
    fn drop(&mut self) {
        // A runtime that shuts down may drop its tasks where nothing can be spawned.
        if let (Some(line), Ok(_)) = (self.1.take(), tokio::runtime::Handle::try_current()) {
            drop(self.0.write(line()));
        }
    }
}

fn append(path: &Path, line: &Value, bytes_max: u64) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|file| file.len() >= bytes_max) {
        let old = |number: u32| path.with_extension(format!("log.{number}"));
        for number in (1..OLD_FILES).rev().filter(|number| old(*number).exists()) {
            fs::rename(old(number), old(number + 1))?;
        }
        fs::rename(path, old(1))?;
    }
    let mut file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(format!("{line}\n").as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        (0..10).for_each(|number| append(&directory.path().join(FILE), &json!(number), 4).unwrap());
        let read = |suffix| {
            fs::read_to_string(directory.path().join(format!("{FILE}{suffix}"))).unwrap_or_default()
        };
        assert_eq!(
            [".4", ".3", ".2", ".1", ""].map(read),
            ["", "2\n3\n", "4\n5\n", "6\n7\n", "8\n9\n"]
        );
    }
}
