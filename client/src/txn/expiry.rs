//! Transactional keys that expire.
//!
//! A version stores a time on PD's clock, and a read compares that with its own timestamp. An expiry is therefore like a
//! deletion that commits at that time, but no prewrite conflicts with it. A transaction that has seen the value must
//! not commit later, or it would rely on a key that others have seen vanish. [Validation](super::validation) checks that.

use super::change::{Change, Check, Expiry, Write};
use super::locks::Locks;
use super::read_set::{KeyExpiry, ReadRecorder};
use super::transaction::Origin;
use super::{Shared, Transaction, TransactionResult};
use crate::error::Error;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::limits::TTL_S_MAX;

pub(super) const CALL: &str = "transaction put with TTL";

impl Transaction {
    /// Sets a key that expires `ttl` after the commit has begun. A zero `ttl` never expires, as with raw keys.
    ///
    /// A snapshot from before the expiry still reads the key. A later write without a TTL makes it permanent.
    ///
    /// ```no_run
    /// # async fn example(transaction: yadkv_client::Transaction) -> Result<(), yadkv_client::TransactionError> {
    /// transaction.put_with_ttl("login/4f2a", "ada", std::time::Duration::from_secs(3600))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> TransactionResult<()> {
        self.buffer_change(key.as_ref(), expiring(value.into(), None, ttl)?)
    }

    /// Does the same for a key that must not exist, as [`insert`](Self::insert) does. One that has expired does not exist.
    pub fn insert_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> TransactionResult<()> {
        self.buffer_change(
            key.as_ref(),
            expiring(value.into(), Some(Check::Absent), ttl)?,
        )
    }
}

fn expiring(value: Bytes, check: Option<Check>, ttl: Duration) -> TransactionResult<Change> {
    if ttl > Duration::from_secs(TTL_S_MAX) {
        let reason = format!("a TTL is at most {TTL_S_MAX} s");
        return Err(Error::Refused { call: CALL, reason }.into());
    }
    let expiry = (!ttl.is_zero()).then_some(Expiry::After(ttl));
    Ok(Change {
        write: Write::Put(value),
        check,
        expiry,
    })
}

impl Expiry {
    /// Returns the time on PD's clock, for a commit that begins now.
    pub(super) fn expires_ms(self, shared: &Shared, origin: Origin) -> u64 {
        match self {
            Self::After(ttl) => {
                let open = shared.router.runtime.now().since(origin.began);
                origin.timestamp.physical_ms + (open + ttl).as_nanos().div_ceil(1_000_000) as u64
            }
            Self::At(expires_ms) => expires_ms,
        }
    }
}

/// Returns the first expiry among the values that a transaction has read or locked, and whose keys it prewrites.
pub(super) fn first_expiry(
    changes: &BTreeMap<Bytes, Change>,
    locks: &Locks,
    reads: &ReadRecorder,
) -> Option<KeyExpiry> {
    let read = reads
        .expiries
        .iter()
        .filter(|(key, _)| changes.contains_key(*key));
    let requested = locks
        .expiries
        .iter()
        .filter(|(key, _)| !locks.unrequested.contains(*key));
    let expiries = read.chain(requested);
    expiries
        .map(|(key, expires_ms)| KeyExpiry {
            expires_ms: *expires_ms,
            key: key.clone(),
        })
        .min()
}
