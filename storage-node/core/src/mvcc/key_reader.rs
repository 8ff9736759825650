//! Reads the lock, versions and transaction records of one key.
//!
//! The lock, the latest version and a transaction record are point lookups. An older version needs
//! a seek.

use super::format::{self, Content, TxnRecord, Version, versioned};
use crate::region::layout::{DEFAULT, LOCK, RecordError, WRITE};
use bytes::Bytes;
use std::cell::OnceCell;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Error, OrderedReader, Snapshot};
use yadkv_proto::codec;
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::ts::Ts;

/// The outcome of a transaction at one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// Committed at this timestamp.
    Committed(Ts),
    RolledBack,
    /// No record: the transaction is still running or never reached this key.
    Unknown,
}

/// A reader for one key in an engine snapshot.
pub struct KeyReader<'a> {
    snapshot: &'a dyn Snapshot,
    key: &'a [u8],
    /// A prewrite needs the latest version for several checks, and again for its rows.
    latest: OnceCell<Option<Version>>,
}

/// Reports an undecodable record as corruption.
pub(crate) fn corrupt(key: &[u8], error: &RecordError) -> Error {
    Error::Corrupt {
        place: format!("transactional key {key:02x?}"),
        reason: error.to_string(),
    }
}

/// Decodes a stored key into the form in which clients send it.
pub(crate) fn client_key(key: &[u8]) -> Result<Bytes, Error> {
    codec::decode(key).map_err(|_| corrupt(key, &format::malformed("key", "not memcomparable")))
}

impl<'a> KeyReader<'a> {
    /// Creates a reader for a key in stored form.
    pub fn new(snapshot: &'a dyn Snapshot, key: &'a [u8]) -> Self {
        Self {
            snapshot,
            key,
            latest: OnceCell::new(),
        }
    }

    /// Takes over what another reader of this key and snapshot has returned from [`Self::into_latest`].
    pub fn with_latest(self, latest: OnceCell<Option<Version>>) -> Self {
        Self { latest, ..self }
    }

    /// Returns the latest version, if it has been read.
    pub fn into_latest(self) -> OnceCell<Option<Version>> {
        self.latest
    }

    fn parsed<T>(&self, parsed: Result<T, RecordError>) -> Result<T, Error> {
        parsed.map_err(|error| corrupt(self.key, &error))
    }

    /// Returns the key's lock, which may belong to any transaction.
    pub fn lock(&self) -> Result<Option<LockRecord>, Error> {
        let stored = self.snapshot.get(LOCK, self.key)?;
        stored
            .map(|stored| self.parsed(format::decode_lock(stored)))
            .transpose()
    }

    /// Returns the latest version.
    pub fn latest(&self) -> Result<Option<Version>, Error> {
        if let Some(latest) = self.latest.get() {
            return Ok(latest.clone());
        }
        let stored = self.snapshot.get(WRITE, self.key)?;
        let latest = self.parsed(stored.map(Version::decode).transpose())?;
        Ok(self.latest.get_or_init(|| latest).clone())
    }

    /// Returns the version that is visible at `ts`.
    pub fn version_at(&self, ts: Ts) -> Result<Option<Version>, Error> {
        match self.latest()? {
            Some(latest) if latest.commit.commit_ts > ts => self.older(ts, |_| true),
            latest => Ok(latest),
        }
    }

    /// Returns the newest superseded version with `commit_ts <= ts` that satisfies `wanted`.
    fn older(&self, ts: Ts, wanted: impl Fn(&Version) -> bool) -> Result<Option<Version>, Error> {
        let mut found = Ok(None);
        let start = versioned(self.key, ts);
        let end = versioned(self.key, Ts::ZERO);
        self.snapshot
            .scan(WRITE, &start, &end, Direction::Forward, &mut |_, stored| {
                match self.parsed(Version::decode(Bytes::copy_from_slice(stored))) {
                    Ok(version) if !wanted(&version) => return ControlFlow::Continue(()),
                    version => found = version.map(Some),
                }
                ControlFlow::Break(())
            })?;
        found
    }

    pub fn txn_record(&self, start_ts: Ts) -> Result<Option<TxnRecord>, Error> {
        let stored = self.snapshot.get(DEFAULT, &versioned(self.key, start_ts))?;
        stored
            .map(|stored| self.parsed(TxnRecord::decode(stored)))
            .transpose()
    }

    /// Returns the outcome of a transaction that holds no lock on this key.
    pub fn txn_status(&self, start_ts: Ts) -> Result<TxnStatus, Error> {
        match self.txn_record(start_ts)? {
            Some(TxnRecord::RolledBack) => return Ok(TxnStatus::RolledBack),
            Some(TxnRecord::LockOnly(commit_ts)) => return Ok(TxnStatus::Committed(commit_ts)),
            Some(TxnRecord::Value(_)) | None => {}
        }
        let Some(latest) = self.latest()? else {
            return Ok(TxnStatus::Unknown);
        };
        // A transaction commits after it starts, so earlier versions cannot belong to it.
        if latest.commit.commit_ts < start_ts {
            return Ok(TxnStatus::Unknown);
        }
        if latest.commit.start_ts == start_ts {
            return Ok(TxnStatus::Committed(latest.commit.commit_ts));
        }
        let own = self.older(latest.commit.commit_ts, |version| {
            version.commit.start_ts == start_ts || version.commit.commit_ts < start_ts
        })?;
        let own = own.filter(|version| version.commit.start_ts == start_ts);
        Ok(own.map_or(TxnStatus::Unknown, |version| {
            TxnStatus::Committed(version.commit.commit_ts)
        }))
    }

    /// Returns the value of a version, or `None` for a deletion.
    pub fn value(&self, version: Version) -> Result<Option<Bytes>, Error> {
        match version.content {
            Content::Short(value) => Ok(Some(value)),
            Content::Deleted => Ok(None),
            Content::Long => self.long_value(version.commit.start_ts).map(Some),
        }
    }

    /// Loads a value that is too long to be inlined in its lock or version.
    pub fn long_value(&self, start_ts: Ts) -> Result<Bytes, Error> {
        self.long_value_from(start_ts, &mut |key| self.snapshot.get(DEFAULT, key))
    }

    /// The same, from a reader of the `default` column family in this snapshot.
    pub(super) fn long_value_from(
        &self,
        start_ts: Ts,
        records: &mut OrderedReader<'_>,
    ) -> Result<Bytes, Error> {
        let stored = records(&versioned(self.key, start_ts))?;
        match self.parsed(stored.map(TxnRecord::decode).transpose())? {
            Some(TxnRecord::Value(value)) => Ok(value),
            other => Err(Error::Corrupt {
                place: format!("transactional key {:02x?}", self.key),
                reason: format!("the value of transaction {start_ts} is {other:?}"),
            }),
        }
    }
}
