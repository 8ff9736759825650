//! The log's last row, which says who leads and how much history is left.

use crate::error::Fatal;
use crate::ids::{Position, Revision, Term};
use crate::proto::frontpb::{EndedTerm, StoredHead};
use bytes::Bytes;
use prost::Message;
use std::fmt;
use yadkv_client::Timestamp;
use yadkv_proto::ts::Ts;

/// The newest format. A front stops at a higher one, so the leader raises a log's only once every member can read it.
///
/// From format 2, a log has rows for the use of tokens, and all its writers identify themselves to the stores.
pub(crate) const FORMAT: u32 = 2;
/// The head lists the ends of this many terms. A front that must reload after missing more takeovers cannot rule out a
/// restore, and stops.
const ENDED_TERMS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeadKey {
    pub(crate) position: Position,
    pub(crate) term: Term,
}

/// The sizes at which the leader refuses puts and grants. Zero is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) index_bytes: u64,
    pub(crate) value_bytes: u64,
}

/// The key with which fronts sign tokens, and their calls to each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret")
    }
}

/// The revision with which the log has begun, and the time of that on PD's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) revision: Revision,
    pub(crate) ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Import {
    /// The cluster id of the etcd.
    pub(crate) source: u64,
    pub(crate) is_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) key: HeadKey,
    pub(crate) format: u32,
    /// A recent version of the region that has the log's end, by which a recovery shows. Zero is unknown.
    pub(crate) region_version: u64,
    /// The cluster id that clients see.
    pub(crate) log_id: u64,
    /// A hash of the cluster and the keyspace in which the head was written.
    pub(crate) home: u64,
    /// The checksum of the rows that are not superseded.
    pub(crate) digest: u64,
    /// The leader's settings, so that every front reports the same alarm.
    pub(crate) capacity: Capacity,
    /// Whether the stores take only the batches that use their reserve, because a disk or the keyspace is full.
    pub(crate) is_out_of_space: bool,
    /// The leader's URL. Without one, any front may take over at once.
    pub(crate) leader: Option<String>,
    /// The URLs of the fronts from which the leader has heard lately.
    pub(crate) members: Vec<String>,
    pub(crate) revision: Revision,
    /// Reads and new watchers below this revision are refused.
    pub(crate) compacted: Revision,
    /// Rows that were superseded before this revision may be gone. It may be one above `compacted`.
    pub(crate) cleaning: Revision,
    /// Rows that were superseded before this revision are gone.
    pub(crate) cleaned: Revision,
    /// The rows of the leases that ended without keys are gone up to this position.
    pub(crate) leases_cleaned: Position,
    /// The last head of each of the terms before this one, oldest first.
    pub(crate) ended_terms: Vec<HeadKey>,
    pub(crate) secret: Secret,
    pub(crate) origin: Origin,
    /// The state of an import, from its start until the first front takes over. The import can be repeated until then.
    pub(crate) import: Option<Import>,
}

impl Head {
    /// Returns the head of an empty log. Its key is fixed, so that two fronts that create a log conflict.
    pub(crate) fn first(now: Timestamp, home: u64, secret: Secret) -> Self {
        Self {
            key: HeadKey::default(),
            format: FORMAT,
            region_version: 0,
            log_id: now.version(),
            home,
            digest: 0,
            capacity: Capacity::default(),
            is_out_of_space: false,
            leader: None,
            members: Vec::new(),
            revision: Revision::FIRST,
            compacted: Revision::NEVER,
            cleaning: Revision::NEVER,
            cleaned: Revision::NEVER,
            leases_cleaned: Position::default(),
            ended_terms: Vec::new(),
            secret,
            origin: Origin {
                revision: Revision::FIRST,
                ms: Ts(now.version()).physical_ms(),
            },
            import: None,
        }
    }

    /// Gives the log a new cluster id if a restore has copied it from another keyspace, so that clients can tell the
    /// copy from the original.
    pub(crate) fn adopt(&mut self, home: u64) {
        if self.home != home {
            // It is positive, because some clients read it as signed.
            self.log_id = (self.log_id ^ self.home ^ home) & (u64::MAX >> 1);
            self.home = home;
        }
    }

    /// Returns the head that begins a new term after this one. An offline command passes no `leader`, which also clears
    /// the members.
    pub(crate) fn taken_over(
        mut self,
        term: Term,
        leader: Option<String>,
        capacity: Capacity,
    ) -> Self {
        self.capacity = capacity;
        self.is_out_of_space = false;
        // Once a front or `advance` has used the log, a repeated import must not replace its rows. An import sets this
        // again for its own heads.
        self.import = None;
        if leader.is_none() {
            self.members.clear();
        }
        if self.ended_terms.len() >= ENDED_TERMS_MAX {
            self.ended_terms.remove(0);
        }
        self.ended_terms.push(self.key);
        self.key = HeadKey {
            position: self.key.position.next(),
            term,
        };
        self.leader = leader;
        self
    }

    /// Checks that `earlier` was once the head of the log that now ends with this one.
    ///
    /// A term has one unbroken run of rows, so it is enough that the term of `earlier` has reached its position. After
    /// a restore, a new term takes the positions that the log has lost.
    pub(crate) fn check_continues(&self, earlier: HeadKey) -> Result<(), Fatal> {
        let mut ends = self.ended_terms.iter().chain([&self.key]);
        if ends.any(|end| end.term == earlier.term && end.position >= earlier.position) {
            return Ok(());
        }
        let is_forgotten =
            self.ended_terms.len() >= ENDED_TERMS_MAX && earlier.term < self.ended_terms[0].term;
        if is_forgotten {
            return Err(Fatal::TooFarBehind);
        }
        Err(Fatal::RolledBack)
    }

    /// Encodes the head. `written_at` is the start timestamp of the transaction that stores it, which followers ignore.
    pub(crate) fn encode_value(&self, written_at: Timestamp) -> Bytes {
        let ended_terms = self.ended_terms.iter().map(|end| EndedTerm {
            term: end.term.0,
            last_position: end.position.0,
        });
        let stored = StoredHead {
            format: self.format,
            region_version: self.region_version,
            log_id: self.log_id,
            home: self.home,
            digest: self.digest,
            index_bytes_max: self.capacity.index_bytes,
            value_bytes_max: self.capacity.value_bytes,
            is_out_of_space: self.is_out_of_space,
            leader: self.leader.clone().unwrap_or_default(),
            members: self.members.clone(),
            revision: self.revision.0,
            compacted: self.compacted.0,
            cleaning: self.cleaning.0,
            cleaned: self.cleaned.0,
            leases_cleaned: self.leases_cleaned.0,
            ended_terms: ended_terms.collect(),
            secret: Bytes::copy_from_slice(&self.secret.0),
            written_at: written_at.version(),
            origin_revision: self.origin.revision.0,
            origin_ms: self.origin.ms,
            import_source: self.import.map(|import| import.source),
            is_import_complete: self.import.is_some_and(|import| import.is_complete),
        };
        stored.encode_to_vec().into()
    }

    pub(super) fn written_at(value: &[u8]) -> Option<u64> {
        Some(StoredHead::decode(value).ok()?.written_at)
    }

    pub(crate) fn decode(key: HeadKey, value: &[u8]) -> Result<Self, Fatal> {
        let malformed = || Fatal::Corrupt(format!("the head at {} is malformed", key.position));
        let stored = StoredHead::decode(value).map_err(|_| malformed())?;
        // Protobuf skips unknown fields, so this front would misread the log, and drop those fields from its own heads.
        if stored.format > FORMAT {
            return Err(Fatal::NewerFormat(stored.format));
        }
        let ended_terms = stored.ended_terms.iter().map(|end| HeadKey {
            position: Position(end.last_position),
            term: Term(end.term),
        });
        let head = Self {
            key,
            format: stored.format,
            region_version: stored.region_version,
            log_id: stored.log_id,
            home: stored.home,
            digest: stored.digest,
            capacity: Capacity {
                index_bytes: stored.index_bytes_max,
                value_bytes: stored.value_bytes_max,
            },
            is_out_of_space: stored.is_out_of_space,
            leader: Some(stored.leader).filter(|url| !url.is_empty()),
            members: stored.members,
            revision: Revision(stored.revision),
            compacted: Revision(stored.compacted),
            cleaning: Revision(stored.cleaning),
            cleaned: Revision(stored.cleaned),
            leases_cleaned: Position(stored.leases_cleaned),
            ended_terms: ended_terms.collect(),
            secret: Secret(stored.secret[..].try_into().map_err(|_| malformed())?),
            origin: Origin {
                revision: Revision(stored.origin_revision),
                ms: stored.origin_ms,
            },
            import: stored.import_source.map(|source| Import {
                source,
                is_complete: stored.is_import_complete,
            }),
        };
        if stored.format == 0 || !head.is_consistent() || head.compacted > head.revision {
            return Err(malformed());
        }
        Ok(head)
    }

    /// Returns whether the cleaner has stayed behind the compaction.
    pub(crate) fn is_consistent(&self) -> bool {
        self.cleaned <= self.cleaning && self.cleaning <= self.compacted.next()
    }

    /// Returns the first revision at which a new watcher may start.
    pub(crate) fn first_watchable(&self) -> Revision {
        self.compacted.max(self.cleaning)
    }
}
