//! The store's copy of PD's metadata and timestamp ceiling, from which a lost PD is rebuilt.
//!
//! It is a checksummed file of its own. A write to the data engine would need a flush, and a dump needs
//! the copy even if the Raft log is corrupt.

use parking_lot::Mutex;
use prost::Message;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use yadkv_access_server::Gate;
use yadkv_proto::recoverypb::MetadataCopy;
use yadkv_util::frame;

const FILE: &str = "CLUSTER";
/// The format number in the file's frame. Format 1 has the same body.
const FORMAT: u32 = 2;

fn decode(bytes: &[u8]) -> Option<MetadataCopy> {
    match frame::decode(bytes) {
        Ok((1..=FORMAT, body)) => MetadataCopy::decode(body).ok(),
        _ => None,
    }
}

/// Makes a gate enforce the policy in a copy, if it has one.
pub fn publish(gate: &Gate, copy: &MetadataCopy) {
    if let Some(metadata) = &copy.metadata {
        gate.publish(
            &metadata.policy.clone().unwrap_or_default(),
            &metadata.keyspaces,
        );
    }
}

/// The copy in a data directory.
pub struct MetadataFile {
    directory: PathBuf,
    copy: Mutex<Arc<MetadataCopy>>,
    reaches_pd: AtomicBool,
}

impl MetadataFile {
    /// Loads the copy. A missing or corrupt one counts as empty, because every store has its own.
    pub fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let copy = fs::read(&path).ok().and_then(|bytes| decode(&bytes));
        if copy.is_none() && path.exists() {
            tracing::warn!(file = %path.display(), "the copy of PD's metadata is unreadable, and is ignored");
        }
        Self {
            directory: directory.to_owned(),
            copy: Mutex::new(Arc::new(copy.unwrap_or_default())),
            reaches_pd: AtomicBool::new(false),
        }
    }

    pub fn copy(&self) -> Arc<MetadataCopy> {
        self.copy.lock().clone()
    }

    /// Returns whether PD has answered the latest refresh.
    pub fn reaches_pd(&self) -> bool {
        self.reaches_pd.load(Ordering::Relaxed)
    }

    pub fn set_reaches_pd(&self, reaches: bool) {
        self.reaches_pd.store(reaches, Ordering::Relaxed);
    }

    /// Replaces the copy atomically and durably.
    pub fn save(&self, copy: MetadataCopy) -> io::Result<()> {
        let path = self.directory.join(FILE);
        let mut fresh = File::create(path.with_extension("new"))?;
        fresh.write_all(&frame::encode(FORMAT, &copy.encode_to_vec()))?;
        fresh.sync_all()?;
        fs::rename(path.with_extension("new"), path)?;
        File::open(&self.directory)?.sync_all()?;
        *self.copy.lock() = Arc::new(copy);
        Ok(())
    }
}
