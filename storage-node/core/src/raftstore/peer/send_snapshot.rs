//! Tracks a leader's outgoing snapshots, at most one per peer.
//!
//! Raft requests a snapshot when a peer needs compacted entries. After the result, it resumes
//! replication or requests another one.

use super::Peer;
use crate::raftstore::message::Effects;
use crate::raftstore::snapshot::send::SendTask;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::Moment;

/// The time after which a snapshot counts as failed. The largest region needs a fraction of it at
/// the send rate.
const SEND_TIMEOUT: Duration = Duration::from_secs(1800);

impl Peer {
    pub(super) fn send_snapshots(
        &mut self,
        peers: Vec<PeerId>,
        now: Moment,
        effects: &mut Effects,
    ) {
        for id in peers {
            let members = &self.view.region().peers;
            let Some(to) = members.iter().find(|peer| peer.id == id.0).copied() else {
                continue;
            };
            self.snapshots_in_flight.insert(id, now);
            effects.snapshots.push(SendTask {
                region: self.id(),
                from: *self.view.peer(),
                to,
                term: self.node.term(),
                min_index: self.commit_at_election,
            });
        }
    }

    /// Reports the result of a snapshot to Raft.
    pub fn snapshot_sent(&mut self, to: PeerId, arrived: bool) {
        if self.snapshots_in_flight.remove(&to).is_some() {
            self.reset_contact(to, self.last_tick());
            self.node.report_snapshot(to, arrived);
        }
    }

    pub(super) fn expire_snapshots(&mut self, now: Moment) {
        let late = |since: &Moment| now.since(*since) >= SEND_TIMEOUT;
        let lost: Vec<_> = (self.snapshots_in_flight.iter())
            .filter(|(_, since)| late(since))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in lost {
            self.snapshot_sent(peer, false);
        }
    }
}
