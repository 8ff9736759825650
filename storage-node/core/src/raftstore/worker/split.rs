//! Starts the peers that a split created.
//!
//! Apply has already written their descriptors and apply states. The worker syncs an initial Raft
//! state with its origin, opens the peer and delivers any vote requests that arrived early. A peer
//! that already has Raft state restarts normally and keeps its vote.

use super::Worker;
use crate::raftstore::apply::SplitPeer;
use crate::region::records::{StoreError, inconsistent, load_apply_state};
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_consensus::{Start, is_vote_request};
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::Envelope;

/// Maximum buffered vote requests. The oldest is dropped first.
const PENDING_VOTES_MAX: usize = 1024;
/// The lifetime of a buffered request. A candidate retries after that.
const PENDING_VOTE_TTL: Duration = Duration::from_secs(1);

/// Vote requests for replicas that do not exist yet, oldest first.
#[derive(Default)]
pub(super) struct PendingVotes {
    waiting: VecDeque<(Moment, Envelope)>,
}

impl PendingVotes {
    /// Buffers a vote request and returns any other message.
    pub(super) fn keep(&mut self, envelope: Envelope, now: Moment) -> Option<Envelope> {
        let vote = envelope.message.as_ref().is_some_and(is_vote_request);
        if !vote {
            return Some(envelope);
        }
        if self.waiting.len() >= PENDING_VOTES_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back((now, envelope));
        None
    }

    fn take(&mut self, region: RegionId, now: Moment) -> Vec<Envelope> {
        self.waiting
            .retain(|(since, _)| now.since(*since) < PENDING_VOTE_TTL);
        let (wanted, rest): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|(_, envelope)| envelope.region_id == region.0);
        self.waiting = rest;
        wanted.into_iter().map(|(_, envelope)| envelope).collect()
    }
}

impl Worker {
    /// Starts the new peers of this shard, skipping existing ones.
    pub(super) fn start_split_peers(
        &mut self,
        peers: Vec<SplitPeer>,
        now: Now,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let mut starting = Vec::new();
        for SplitPeer {
            region,
            origin,
            campaign,
            size,
        } in peers
        {
            let id = RegionId(region.id);
            // A region with a lifecycle task is opened, if at all, when that task finishes.
            let busy = self.peers.contains_key(&id) || self.in_transition.contains(&id);
            let Some(record) = self.active_record(id)?.filter(|_| !busy) else {
                continue;
            };
            let own = record.peer.unwrap_or_default();
            let log = &self.shared.log;
            let first = log
                .bootstrap(id, PeerId(own.id), &mut batch)
                .map_err(|error| inconsistent(id, error))?;
            log.set_origin(id, origin, &mut batch);
            starting.push((id, record, (campaign, size), first));
        }
        if starting.is_empty() {
            return Ok(());
        }
        if !batch.is_empty() {
            let engine = self.shared.log.engine();
            engine.write(batch, Durability::Synced)?;
        }
        for (id, record, (campaign, size), first) in starting {
            let start = if first {
                Start::Bootstrap
            } else {
                Start::Restart
            };
            let applied = load_apply_state(&*self.shared.kv, id)?
                .ok_or_else(|| inconsistent(id, "the new region has no apply state"))?;
            self.start(&record, applied, start, now)?;
            if let Some(peer) = self.peers.get_mut(&id) {
                // A restarted peer has applied entries since the split.
                if first {
                    peer.size = size;
                }
                if campaign {
                    peer.campaign(now.moment);
                }
            }
            self.touched.push(id);
            self.deliver_pending_votes(id, now)?;
        }
        Ok(())
    }

    /// Delivers the vote requests that arrived before the peer existed.
    pub(super) fn deliver_pending_votes(
        &mut self,
        region: RegionId,
        now: Now,
    ) -> Result<(), StoreError> {
        for envelope in self.pending_votes.take(region, now.moment) {
            self.receive(envelope, now)?;
        }
        Ok(())
    }
}
