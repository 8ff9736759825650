//! What a front knows of the log: the index at the last applied batch, and some values.

mod values;

pub(crate) use values::Values;

use crate::auth::Policy;
use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::index::Index;
use crate::log::{Capacity, Head};
use crate::proto::etcdserverpb::ResponseHeader;
use std::collections::VecDeque;
use std::sync::Arc;
use yadkv_client::Timestamp;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// The number of recent batches whose ends are remembered.
const BATCH_ENDS_MAX: usize = 16;

pub(crate) struct State {
    /// The index at the head. On the leader, it may also have staged rows above the head.
    pub(crate) index: Index,
    pub(crate) head: Head,
    /// The users and roles at the head.
    pub(crate) policy: Arc<Policy>,
    /// The number of terms that have begun since the log was loaded.
    pub(crate) leader_changes: u64,
    /// The timestamp at which `head` was committed or loaded.
    pub(crate) timestamp: Timestamp,
    /// A snapshot in which `head` is the last row. It has the value of every version that `head` lets a client read or
    /// watch. It moves on while the log stands still, so that GC does not pass it.
    pub(crate) snapshot: Timestamp,
    /// The time at which the head was applied.
    pub(crate) applied_at: Moment,
    /// Whether a batch has followed the loaded head. Until then, that head may be one that a restore has put back.
    pub(crate) has_advanced: bool,
    /// The revisions at which the last batches with changes have ended.
    batch_ends: VecDeque<Revision>,
}

impl State {
    pub(crate) fn new(
        index: Index,
        policy: Policy,
        head: Head,
        timestamp: Timestamp,
        now: Moment,
    ) -> Self {
        Self {
            policy: Arc::new(policy),
            leader_changes: 0,
            index,
            batch_ends: VecDeque::from([head.revision]),
            head,
            timestamp,
            snapshot: timestamp,
            applied_at: now,
            has_advanced: false,
        }
    }

    /// Moves on to the next head, whose rows the index has.
    pub(crate) fn advance(&mut self, head: Head, committed: Timestamp, now: Moment) {
        if head.revision > self.head.revision {
            if self.batch_ends.len() == BATCH_ENDS_MAX {
                self.batch_ends.pop_front();
            }
            self.batch_ends.push_back(head.revision);
        }
        self.leader_changes += u64::from(head.key.term != self.head.key.term);
        self.head = head;
        self.timestamp = committed;
        self.snapshot = committed;
        self.applied_at = now;
        self.has_advanced = true;
    }

    /// Returns the time of the last batch on PD's clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        Ts(self.timestamp.version()).physical_ms()
    }

    /// Returns whether the leader refuses puts and grants.
    pub(crate) fn is_full(&self) -> bool {
        self.index.is_full(&self.head)
    }

    /// Returns whether compacted history that is not cleaned yet takes much of the room.
    pub(crate) fn is_cleaner_behind(&self) -> bool {
        let capacity = self.head.capacity;
        let half = Capacity {
            index_bytes: capacity.index_bytes / 2,
            value_bytes: capacity.value_bytes / 2,
        };
        let garbage = self.index.history_bytes_before(self.head.compacted) as u64;
        garbage > capacity.index_bytes / 16 || (garbage > 0 && self.index.exceeds(half))
    }

    /// Returns the last revision of the batch that has a revision, if that batch is a recent one.
    pub(crate) fn batch_end(&self, revision: Revision) -> Option<Revision> {
        let earlier = self.batch_ends.partition_point(|end| *end < revision);
        self.batch_ends
            .get(earlier)
            .copied()
            .filter(|_| earlier > 0)
    }

    /// Checks that a read may begin at a revision.
    pub(crate) fn check_readable(&self, revision: Revision) -> Result<()> {
        // On the leader, this also hides the staged rows, which may never commit.
        if revision > self.head.revision {
            return Err(Error::FutureRevision);
        }
        if revision < self.head.compacted {
            return Err(Error::Compacted);
        }
        Ok(())
    }

    /// Returns the header with which a member responds now.
    pub(crate) fn header(&self, member_id: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.head.log_id,
            member_id,
            revision: self.head.revision.0,
            raft_term: self.head.key.term.0,
        }
    }
}
