//! A follower gathers entries before it takes them for committed.
//!
//! *Place*: part of [`Node`]; every append passes [`Node::gather`] on its way to raft-rs.
//!
//! *Why*: nobody waits for a follower to apply, and many entries of a group at once cost far less than each by itself: one record
//! of the position, and keys that find their places near each other.
//!
//! *Life of an entry*: written and acknowledged as ever → the next appends say that it is committed, which is overlooked → until
//! [`crate::Config::gathered_bytes_max`] have come or [`TICKS_MAX`] have passed, or anything else says so: a heartbeat
//! ([`Node::announce_commit`]), the answer to a read, an append without entries.
//!
//! *Invariants*: what raft-rs sees, a leader could have sent before it heard the acknowledgements. That is not so of an append
//! that changes members, which is left as it is: whoever has a change in its log must know that the one before is committed.
//!
//! *Limits*: nothing is gathered while the store's cache of entries is crowded, or will be by what has come in this round:
//! they would be read from the disk.
//!
//! *Source*: Raft thesis §4.1 (one change of members at a time).
//!
//! *Next stop*: [`super::round`].

use super::{MEMBERS_ENTRY, Node};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::RaftMessage;

/// For how long entries are gathered. Shorter: fewer at once; longer: more memory, and more to apply for one that takes office.
const TICKS_MAX: u32 = 10;

/// What has come while the commit position stayed where it is.
#[derive(Default)]
pub(super) struct Gathered {
    commit: Index,
    since: Moment,
    bytes: u64,
}

impl Node {
    /// Takes out of an append how far the log is committed, if that can wait.
    pub(super) fn gather(&mut self, append: &mut RaftMessage, now: Moment) {
        let commit = self.commit();
        if self.gathered.commit != commit {
            self.gathered = Gathered {
                commit,
                since: now,
                bytes: 0,
            };
        }
        let entries = &append.entries;
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.gathered.bytes += bytes as u64;
        let can_wait = self.gathered.bytes < self.config.gathered_bytes_max
            && now.since(self.gathered.since) < self.config.tick * TICKS_MAX
            && !entries.is_empty()
            && entries.iter().all(|entry| entry.kind != MEMBERS_ENTRY)
            && !self.raw.store().is_cache_crowded();
        self.raw.mut_store().expect(bytes);
        if can_wait {
            append.commit = append.commit.min(commit.0);
        }
    }
}
