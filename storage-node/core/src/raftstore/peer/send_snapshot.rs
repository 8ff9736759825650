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
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};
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
                is_repair: lacks_voter(core, to, now),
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
            if arrived {
                contacts.record_installation(to, core.last_tick.moment);
            }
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

/// Returns whether a voter needs the snapshot itself, has lost its store, or has been removed. The leader does not know
/// the region's placement rule, and takes an even number of voters as a sign of the last case.
fn lacks_voter(core: &PeerCore, receiver: Peer, now: Moment) -> bool {
    let peers = core.view.region().peers.iter();
    let mut voters = peers.filter(|peer| peer.role() != PeerRole::Learner);
    let is_lost = |peer: &Peer| {
        peer.id != core.view.peer().id && !core.liveness.is_alive(StoreId(peer.store_id), now)
    };
    receiver.role() != PeerRole::Learner
        || voters.clone().count().is_multiple_of(2)
        || voters.any(is_lost)
}
