//! Bulk ingestion of sorted key-value pairs, which RocksDB implements as SST ingestion.
//!
//! A store uses it to install a Raft snapshot:
//!
//! 1. [`Ingest::stage`] starts a named set, and [`IngestWriter::put`] adds pairs as they arrive.
//! 2. [`IngestWriter::finish`] verifies the set and makes it durable. Readers do not see it yet.
//! 3. [`Ingest::ingest`] durably adds the pairs to the data, where they supersede all earlier
//!    writes. This step can be repeated, and it never accepts an unfinished set.
//! 4. [`Ingest::discard`] removes the set and frees the extra disk space that it occupied.
//!
//! A missing or corrupt set is reported as [`crate::Error::Corrupt`].

use crate::{ColumnFamily, Result};

/// An engine that can ingest staged sets of pairs. A set's name consists of ASCII letters, digits
/// and hyphens.
pub trait Ingest: Send + Sync {
    /// Starts a set, replacing any unfinished set of the same name.
    fn stage(&self, name: &str) -> Result<Box<dyn IngestWriter + '_>>;

    /// Adds a finished set to the data. This is not atomic across column families, so the caller
    /// must repeat it after a crash.
    fn ingest(&self, name: &str) -> Result<()>;

    /// Removes a set if it exists.
    fn discard(&self, name: &str) -> Result<()>;

    /// Returns the names of all sets, including unfinished ones.
    fn staged(&self) -> Result<Vec<String>>;
}

/// The writer of a staged set. The set cannot be ingested until [`IngestWriter::finish`] succeeds.
pub trait IngestWriter {
    /// Adds a pair. Pairs must strictly ascend by column family and key. They come from another
    /// server, so a violation returns [`crate::Error::Read`] instead of panicking.
    fn put(&mut self, family: ColumnFamily, key: &[u8], value: &[u8]) -> Result<()>;

    /// Verifies the set and makes it durable.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// Enforces the order that [`IngestWriter::put`] requires.
#[derive(Debug, Default)]
pub(crate) struct OrderCheck {
    last: Option<(ColumnFamily, Vec<u8>)>,
}

impl OrderCheck {
    /// Checks that this key follows the previous one, and records it.
    pub(crate) fn check_next(&mut self, family: ColumnFamily, key: &[u8]) -> Result<()> {
        if let Some((last_family, last_key)) = &mut self.last {
            if (family, key) <= (*last_family, &last_key[..]) {
                let reason = format!(
                    "pairs are out of order: {key:02x?} of column family {}",
                    family.0
                );
                return Err(crate::Error::Read(reason));
            }
            *last_family = family;
            last_key.clear();
            last_key.extend_from_slice(key);
        } else {
            self.last = Some((family, key.to_vec()));
        }
        Ok(())
    }
}
