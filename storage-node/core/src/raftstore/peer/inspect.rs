//! Builds a peer's [`ReplicaStatus`].

use super::Peer;
use crate::raftstore::inspect::{Follower, PendingRequests, ReplicaStatus};
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::time::Moment;

impl Peer {
    pub fn inspect(&self, now: Moment) -> ReplicaStatus {
        let leads = self.is_leader();
        ReplicaStatus {
            region: self.core.view.region().clone(),
            peer: *self.core.view.peer(),
            role: self.core.node.role(),
            term: self.core.node.term(),
            leader: self.core.node.leader(),
            commit: self.core.node.commit(),
            applied: self.core.applied.index,
            first: self.core.node.truncated_index().next(),
            last: self.core.node.last_index(),
            merge_target: self.prepared_merge().map(|merging| {
                let target = merging.target.as_ref();
                RegionId(target.map_or(0, |target| target.id))
            }),
            is_hibernating: self.is_hibernating(),
            is_corrupt: self.core.view.lifecycle().is_corrupt(),
            waiting: self.pending_requests(),
            size: self.size.known().filter(|_| leads),
            followers: self.followers(now),
        }
    }

    pub fn pending_requests(&self) -> PendingRequests {
        PendingRequests {
            queued: self.writes.queue.len(),
            queued_bytes: self.writes.queue.bytes(),
            proposed: self.writes.proposals.len(),
            reads: self.reads.len(),
            parked: self.parked.len(),
        }
    }

    fn followers(&self, now: Moment) -> Vec<Follower> {
        let own = self.core.view.peer().id;
        let peers = self.core.view.region().peers.iter();
        let others = peers.filter(|peer| peer.id != own).filter_map(|peer| {
            let id = PeerId(peer.id);
            let known = self.core.node.follower(id)?;
            Some(Follower {
                peer: *peer,
                matched: known.matched,
                replication: known.replication,
                since_last_message: self.contacts.since_last_message(&self.core, id, now),
                snapshot: self.snapshots.age(id, now),
            })
        });
        others.collect()
    }
}
