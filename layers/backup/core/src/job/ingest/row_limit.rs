//! The largest row that a cluster accepts, which a job must know before it deletes anything.

use super::target::quote;
use crate::error::{Error, Result};
use crate::format::data_file::entry_bytes;
use yadkv_client::Client;
use yadkv_proto::backuppb::Space;
use yadkv_proto::limits::{DEFAULT_ENTRY_BYTES, ENTRY_OVERHEAD_BYTES};

/// The most that the Raft entry of a loaded row has besides its key and value. The entry of a transaction has
/// more, so every value that a cluster has accepted fits.
const LOAD_OVERHEAD_BYTES: u64 = 72;
/// The same for a transaction, which also repeats the key in its lock, and names its primary key there.
const TRANSACTION_OVERHEAD_BYTES: u64 = 160;
/// The bytes that a store counts for a raw write besides its key and value.
const RAW_OVERHEAD_BYTES: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub struct RowLimit {
    /// The smallest `region.entry_size`, because any store can come to lead a range.
    entry_size: u64,
}

impl RowLimit {
    pub async fn of(client: &Client) -> Result<Self> {
        let stores = client.admin().stores(false).await?;
        // A record from before 0.4.0 has no limit. Its store reports one before it serves again.
        let limits = stores.iter().map(|store| store.entry_bytes_max);
        let smallest = limits.filter(|bytes| *bytes != 0).min();
        Ok(Self {
            entry_size: smallest.unwrap_or(DEFAULT_ENTRY_BYTES as u64),
        })
    }

    /// Returns whether a backup of a cluster with the default limit can have rows that do not fit.
    pub(in crate::job) fn is_below_default(self) -> bool {
        self.entry_size < DEFAULT_ENTRY_BYTES as u64
    }

    /// Returns whether a row with these [`entry_bytes`] can be loaded behind a fence.
    pub(in crate::job) fn admits(self, row_bytes: u64) -> bool {
        row_bytes.saturating_add(LOAD_OVERHEAD_BYTES)
            <= self.entry_size + ENTRY_OVERHEAD_BYTES as u64
    }

    /// Checks that a row can be loaded behind a fence.
    pub fn check_load(self, key: &[u8], value_bytes: usize) -> Result<()> {
        if self.admits(entry_bytes(key.len(), value_bytes)) {
            return Ok(());
        }
        Err(self.exceeded_by(key, value_bytes))
    }

    /// Checks that a client can write a row in a request of its own.
    pub fn check_write(self, space: Space, key: &[u8], value_bytes: usize) -> Result<()> {
        let row_bytes = entry_bytes(key.len(), value_bytes);
        let fits = if space.txn {
            let needed = row_bytes + 2 * entry_bytes(key.len(), 0) + TRANSACTION_OVERHEAD_BYTES;
            needed <= self.entry_size + ENTRY_OVERHEAD_BYTES as u64
        } else if space.keyspace.is_some() {
            row_bytes + RAW_OVERHEAD_BYTES <= self.entry_size
        } else {
            (key.len() + value_bytes) as u64 + RAW_OVERHEAD_BYTES <= self.entry_size
        };
        if fits {
            return Ok(());
        }
        Err(self.exceeded_by(key, value_bytes))
    }

    fn exceeded_by(self, key: &[u8], value_bytes: usize) -> Error {
        Error::Refused(format!(
            "key {} and its value of {value_bytes} bytes exceed the cluster's region.entry_size of {} bytes: raise it on every store",
            quote(key),
            self.entry_size
        ))
    }
}
