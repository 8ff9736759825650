//! What is known of one key.
//!
//! *Types to know*: [`History`] looks at a snapshot of the data engine; [`Fate`], how a transaction ended at this key.
//!
//! *Limits*: the newest state, the lock and a trace are found by their keys; an older state by a seek.
//!
//! *Next stop*: [`super::judge`].

use super::record::{self, Content, State, Trace, versioned};
use crate::layout::{DEFAULT, LOCK, RecordError, WRITE};
use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Error, Snapshot};
use yadkv_proto::codec;
use yadkv_proto::storagepb::LockRecord;

/// How a transaction has ended at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was committed then.
    Committed(u64),
    /// It was rolled back.
    RolledBack,
    /// Nothing is known of it: it goes on, or never came here.
    Unknown,
}

/// One key at one moment.
pub struct History<'a> {
    snapshot: &'a dyn Snapshot,
    key: &'a [u8],
}

/// A record that cannot be read is damage like any other.
pub(super) fn damaged(key: &[u8], error: &RecordError) -> Error {
    Error::Corrupt {
        place: format!("transactional key {key:02x?}"),
        reason: error.to_string(),
    }
}

/// Decodes a stored key into the form in which clients send it.
pub(super) fn shown(key: &[u8]) -> Result<Bytes, Error> {
    codec::decode(key).map_err(|_| damaged(key, &record::malformed("key", "no encoding")))
}

impl<'a> History<'a> {
    /// Of a stored key.
    pub fn new(snapshot: &'a dyn Snapshot, key: &'a [u8]) -> Self {
        Self { snapshot, key }
    }

    fn parsed<T>(&self, parsed: Result<T, RecordError>) -> Result<T, Error> {
        parsed.map_err(|error| damaged(self.key, &error))
    }

    /// The lock, whoever holds it.
    pub fn lock(&self) -> Result<Option<LockRecord>, Error> {
        let stored = self.snapshot.get(LOCK, self.key)?;
        stored
            .map(|stored| self.parsed(record::lock(stored)))
            .transpose()
    }

    /// What the key is now.
    pub fn newest(&self) -> Result<Option<State>, Error> {
        let stored = self.snapshot.get(WRITE, self.key)?;
        stored
            .map(|stored| self.parsed(State::decode(stored)))
            .transpose()
    }

    /// What the key was at a timestamp.
    pub fn state_at(&self, ts: u64) -> Result<Option<State>, Error> {
        match self.newest()? {
            Some(newest) if newest.commit.commit_ts > ts => self.older(ts, |_| true),
            newest => Ok(newest),
        }
    }

    /// The newest of the older states that was committed at `ts` or before, and that is wanted.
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

    /// What a transaction has left here.
    pub fn trace(&self, start_ts: u64) -> Result<Option<Trace>, Error> {
        let stored = self.snapshot.get(DEFAULT, &versioned(self.key, start_ts))?;
        stored
            .map(|stored| self.parsed(Trace::decode(stored)))
            .transpose()
    }

    /// How a transaction has ended here, if it holds no lock any more.
    pub fn fate(&self, start_ts: u64) -> Result<Fate, Error> {
        match self.trace(start_ts)? {
            Some(Trace::RolledBack) => return Ok(Fate::RolledBack),
            Some(Trace::OnlyLocked(commit_ts)) => return Ok(Fate::Committed(commit_ts)),
            Some(Trace::Value(_)) | None => {}
        }
        let Some(newest) = self.newest()? else {
            return Ok(Fate::Unknown);
        };
        // It ends after it begins: only younger states can be of it.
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

    /// The value of a state; none if it is a deletion.
    pub fn value(&self, state: State) -> Result<Option<Bytes>, Error> {
        match state.content {
            Content::Short(value) => Ok(Some(value)),
            Content::Deleted => Ok(None),
            Content::Long => self.long_value(state.commit.start_ts).map(Some),
        }
    }

    /// The value that a transaction puts or has put, which is too long for its lock and state.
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
