//! Reads the lock, versions and transaction records of one key.
//!
//! The lock, the latest version and a transaction record are point lookups. An older version needs
//! a seek.

use super::record::{self, Content, State, Trace, versioned};
use crate::layout::{DEFAULT, LOCK, RecordError, WRITE};
use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Error, Snapshot};
use yadkv_proto::codec;
use yadkv_proto::storagepb::LockRecord;

/// The outcome of a transaction at one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Committed at this timestamp.
    Committed(u64),
    RolledBack,
    /// No record: the transaction is still running or never reached this key.
    Unknown,
}

/// A reader for one key in an engine snapshot.
pub struct History<'a> {
    snapshot: &'a dyn Snapshot,
    key: &'a [u8],
}

/// Reports an undecodable record as corruption.
pub(super) fn damaged(key: &[u8], error: &RecordError) -> Error {
    Error::Corrupt {
        place: format!("transactional key {key:02x?}"),
        reason: error.to_string(),
    }
}

/// Decodes a stored key into the form in which clients send it.
pub(super) fn shown(key: &[u8]) -> Result<Bytes, Error> {
    codec::decode(key).map_err(|_| damaged(key, &record::malformed("key", "not memcomparable")))
}

impl<'a> History<'a> {
    /// Creates a reader for a key in stored form.
    pub fn new(snapshot: &'a dyn Snapshot, key: &'a [u8]) -> Self {
        Self { snapshot, key }
    }

    fn parsed<T>(&self, parsed: Result<T, RecordError>) -> Result<T, Error> {
        parsed.map_err(|error| damaged(self.key, &error))
    }

    /// Returns the key's lock, which may belong to any transaction.
    pub fn lock(&self) -> Result<Option<LockRecord>, Error> {
        let stored = self.snapshot.get(LOCK, self.key)?;
        stored
            .map(|stored| self.parsed(record::lock(stored)))
            .transpose()
    }

    /// Returns the latest version.
    pub fn newest(&self) -> Result<Option<State>, Error> {
        let stored = self.snapshot.get(WRITE, self.key)?;
        stored
            .map(|stored| self.parsed(State::decode(stored)))
            .transpose()
    }

    /// Returns the version that is visible at `ts`.
    pub fn state_at(&self, ts: u64) -> Result<Option<State>, Error> {
        match self.newest()? {
            Some(newest) if newest.commit.commit_ts > ts => self.older(ts, |_| true),
            newest => Ok(newest),
        }
    }

    /// Returns the newest superseded version with `commit_ts <= ts` that satisfies `wanted`.
    fn older(&self, ts: u64, wanted: impl Fn(&State) -> bool) -> Result<Option<State>, Error> {
        let mut found = Ok(None);
        let (start, end) = (versioned(self.key, ts), versioned(self.key, 0));
        self.snapshot
            .scan(WRITE, &start, &end, Direction::Forward, &mut |_, stored| {
                match self.parsed(State::decode(Bytes::copy_from_slice(stored))) {
                    Ok(state) if !wanted(&state) => return ControlFlow::Continue(()),
                    state => found = state.map(Some),
                }
                ControlFlow::Break(())
            })?;
        found
    }

    pub fn trace(&self, start_ts: u64) -> Result<Option<Trace>, Error> {
        let stored = self.snapshot.get(DEFAULT, &versioned(self.key, start_ts))?;
        stored
            .map(|stored| self.parsed(Trace::decode(stored)))
            .transpose()
    }

    /// Returns the outcome of a transaction that holds no lock on this key.
    pub fn fate(&self, start_ts: u64) -> Result<Fate, Error> {
        match self.trace(start_ts)? {
            Some(Trace::RolledBack) => return Ok(Fate::RolledBack),
            Some(Trace::OnlyLocked(commit_ts)) => return Ok(Fate::Committed(commit_ts)),
            Some(Trace::Value(_)) | None => {}
        }
        let Some(newest) = self.newest()? else {
            return Ok(Fate::Unknown);
        };
        // A transaction commits after it starts, so earlier versions cannot belong to it.
        if newest.commit.commit_ts < start_ts {
            return Ok(Fate::Unknown);
        }
        if newest.commit.start_ts == start_ts {
            return Ok(Fate::Committed(newest.commit.commit_ts));
        }
        let own = self.older(newest.commit.commit_ts, |state| {
            state.commit.start_ts == start_ts || state.commit.commit_ts < start_ts
        })?;
        let own = own.filter(|state| state.commit.start_ts == start_ts);
        Ok(own.map_or(Fate::Unknown, |state| {
            Fate::Committed(state.commit.commit_ts)
        }))
    }

    /// Returns the value of a version, or `None` for a deletion.
    pub fn value(&self, state: State) -> Result<Option<Bytes>, Error> {
        match state.content {
            Content::Short(value) => Ok(Some(value)),
            Content::Deleted => Ok(None),
            Content::Long => self.long_value(state.commit.start_ts).map(Some),
        }
    }

    /// Loads a value that is too long to be inlined in its lock or version.
    pub fn long_value(&self, start_ts: u64) -> Result<Bytes, Error> {
        match self.trace(start_ts)? {
            Some(Trace::Value(value)) => Ok(value),
            other => Err(Error::Corrupt {
                place: format!("transactional key {:02x?}", self.key),
                reason: format!("the value of transaction {start_ts} is {other:?}"),
            }),
        }
    }
}
