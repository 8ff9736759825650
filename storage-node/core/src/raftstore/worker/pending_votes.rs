//! Buffers the vote requests that arrive before a split or a snapshot has created their peer.

use std::collections::VecDeque;
use std::time::Duration;
use yadkv_consensus::is_vote_request;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;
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

    pub(super) fn take(&mut self, region: RegionId, now: Moment) -> Vec<Envelope> {
        self.waiting
            .retain(|(since, _)| now.since(*since) < PENDING_VOTE_TTL);
        let (wanted, rest): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|(_, envelope)| envelope.region_id == region.0);
        self.waiting = rest;
        wanted.into_iter().map(|(_, envelope)| envelope).collect()
    }
}
