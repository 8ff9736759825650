//! Tracks a leader's outgoing snapshots, at most one per peer.
//!
//! Raft requests a snapshot when a peer needs compacted entries. After the result, it resumes
//! replication or requests another one.

use super::contacts::Contacts;
use super::peer_core::PeerCore;
use crate::raftstore::message::Effects;
use crate::raftstore::snapshot::send::SendTask;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::time::Moment;

/// The time after which a snapshot counts as failed. The largest region needs a fraction of it at
/// the send rate.
const SEND_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Default)]
pub(crate) struct OutgoingSnapshots {
    /// The start time of each snapshot.
    in_flight: BTreeMap<PeerId, Moment>,
    /// The commit index when this peer last became the leader.
    commit_at_election: Index,
}

impl OutgoingSnapshots {
    pub(super) fn on_elected(&mut self, commit: Index) {
        self.commit_at_election = commit;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn is_sending_to(&self, peer: PeerId) -> bool {
        self.in_flight.contains_key(&peer)
    }

    /// Returns the time for which a snapshot to `peer` has been in flight.
    pub(super) fn age(&self, peer: PeerId, now: Moment) -> Option<Duration> {
        self.in_flight.get(&peer).map(|since| now.since(*since))
    }

    pub(super) fn send(
        &mut self,
        core: &PeerCore,
        peers: Vec<PeerId>,
        now: Moment,
        effects: &mut Effects,
    ) {
        for id in peers {
            let members = &core.view.region().peers;
            let Some(to) = members.iter().find(|peer| peer.id == id.0).copied() else {
                continue;
            };
            self.in_flight.insert(id, now);
            effects.snapshots.push(SendTask {
                region: core.id(),
                from: *core.view.peer(),
                to,
                term: core.node.term(),
                // An older snapshot could predate a merge whose source the receiver has already destroyed.
                min_index: self.commit_at_election,
            });
        }
    }

    /// Reports the result of a snapshot to Raft.
    pub(crate) fn on_sent(
        &mut self,
        core: &mut PeerCore,
        contacts: &mut Contacts,
        to: PeerId,
        arrived: bool,
    ) {
        if self.in_flight.remove(&to).is_some() {
            contacts.reset_contact(to, core.last_tick.moment);
            core.node.report_snapshot(to, arrived);
        }
    }

    pub(super) fn expire(&mut self, core: &mut PeerCore, contacts: &mut Contacts, now: Moment) {
        let late = |since: &Moment| now.since(*since) >= SEND_TIMEOUT;
        let lost: Vec<_> = (self.in_flight.iter())
            .filter(|(_, since)| late(since))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in lost {
            self.on_sent(core, contacts, peer, false);
        }
    }
}
