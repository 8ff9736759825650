//! Routes incoming Raft messages, including those from a newer or older membership.
//!
//! | local peer | sender | action |
//! |---|---|---|
//! | exists | a member | step the message |
//! | exists | leader or candidate of a newer membership | step it, to catch up |
//! | exists | non-member with an older membership | notify it of its removal |
//! | older than the addressee | leader of a newer membership | check whether the local peer is stale |
//! | none, or an older tombstone | leader with no contact yet | report an empty log |
//! | none, and the range is free | candidate | vote as an uninitialised peer |
//! | none | candidate | buffer the request; a split may create the peer |
//!
//! No message destroys a peer, because its sender may be gone by the time it arrives. Other messages are dropped and counted. See sections
//! 4.2.2 and 4.2.3 of the Raft thesis.

use super::closed_ts::OpenRounds;
use super::lost_stores::LostStores;
use super::pending_votes::PendingVotes;
use super::worker_core::WorkerCore;
use super::{DropReason, catch_up, liveness, uninitialized};
use crate::health::disk_space::DiskSpace;
use crate::planted::{self, Planted};
use crate::raftstore::peer::hibernate;
use crate::region::records::StoreError;
use std::collections::BTreeMap;
use yadkv_consensus::{StepError, is_from_leader, is_heartbeat, is_vote_request};
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, RegionEpoch};
use yadkv_proto::time::Now;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{Envelope, RaftMessage};

/// The way of a message from another store to its peer.
pub(super) struct Receiver {
    lost_stores: LostStores,
    pending_votes: PendingVotes,
    dropped: BTreeMap<DropReason, u64>,
}

impl Receiver {
    pub(super) fn new(lost_stores: LostStores) -> Self {
        Self {
            lost_stores,
            pending_votes: PendingVotes::default(),
            dropped: BTreeMap::new(),
        }
    }

    pub(super) fn dropped(&self) -> &BTreeMap<DropReason, u64> {
        &self.dropped
    }

    /// Removes the vote requests that arrived before a region's peer existed.
    pub(super) fn take_pending_votes(&mut self, region: RegionId, now: Now) -> Vec<Envelope> {
        self.pending_votes.take(region, now.moment)
    }

    pub(super) fn receive(
        &mut self,
        worker: &mut WorkerCore,
        closing_rounds: &mut OpenRounds,
        envelope: Envelope,
        now: Now,
    ) -> Result<(), StoreError> {
        if self.lost_stores.shuts_out(worker, &envelope)? {
            return Ok(());
        }
        if let (Some(beat), Some(from)) = (&envelope.beat, envelope.from) {
            liveness::on_beat(worker, StoreId(from.store_id), beat, now.moment);
            return Ok(());
        }
        if !worker.shared.store_state.clearance.is_valid(now.moment) {
            *self
                .dropped
                .entry("the store is not cleared to serve")
                .or_default() += 1;
            return Ok(());
        }
        if let Some(closing) = envelope.closing {
            closing_rounds.on_message(
                worker,
                StoreId(envelope.from.unwrap_or_default().store_id),
                *closing,
                now.moment,
            );
            return Ok(());
        }
        if envelope.floor != 0 {
            worker
                .shared
                .store_state
                .stamps
                .raise_floor(Ts(envelope.floor));
        }
        let region = RegionId(envelope.region_id);
        let dropped = if worker.in_transition.contains(&region) {
            Err("the replica moves")
        } else if worker.peers.contains_key(&region) {
            deliver(worker, envelope, now)
        } else {
            catch_up::note_missing_voter(worker, &envelope, now.moment)?;
            match uninitialized::respond(worker, &envelope)? {
                Ok(()) => Ok(()),
                Err(reason) => match self.pending_votes.keep(envelope, now.moment) {
                    Some(_) => Err(reason),
                    None => Ok(()),
                },
            }
        };
        if let Err(reason) = dropped {
            *self.dropped.entry(reason).or_default() += 1;
        }
        Ok(())
    }
}

/// Delivers a message to an existing peer.
fn deliver(worker: &mut WorkerCore, envelope: Envelope, now: Now) -> Result<(), DropReason> {
    let region = RegionId(envelope.region_id);
    let (Some(from), Some(to), Some(peer)) =
        (envelope.from, envelope.to, worker.peers.get_mut(&region))
    else {
        return Err("incomplete envelope");
    };
    let own = *peer.view().peer();
    let local_conf_ver = conf_ver(peer.view().region().region_epoch);
    let sender_conf_ver = conf_ver(envelope.epoch);
    if to.store_id != worker.shared.store.0 {
        return Err("not addressed to this store");
    }
    if to.id != own.id {
        let from_leader = envelope.message.as_ref().is_some_and(is_from_leader);
        if to.id > own.id && sender_conf_ver > local_conf_ver && from_leader {
            peer.contacts
                .suspect_stale(&peer.core, now.moment, &mut worker.effects);
        }
        return Err("not addressed to this peer");
    }
    if envelope.gone {
        if sender_conf_ver > local_conf_ver {
            peer.contacts
                .suspect_stale(&peer.core, now.moment, &mut worker.effects);
        }
        return Ok(());
    }
    if envelope.merge_failed != 0 {
        peer.merge
            .on_failed(&mut peer.core, envelope.merge_failed, now);
        worker.touched.push(region);
        return Ok(());
    }
    if let Some(message) = envelope.check {
        worker.touched.push(region);
        peer.checks.on_message(
            &peer.core,
            PeerId(from.id),
            *message,
            now.moment,
            &mut worker.effects,
        );
        return Ok(());
    }
    let members = &peer.view().region().peers;
    let member = |peer: &Peer| (peer.id, peer.store_id) == (from.id, from.store_id);
    let is_member = members.iter().any(member);
    if !is_member && sender_conf_ver < local_conf_ver {
        let notice = removal_notice(region, own, from, peer.view().region().region_epoch);
        worker.effects.send.push(notice);
        return Err("sender is no member any more");
    }
    if let Some(rest) = envelope.rest {
        worker.touched.push(region);
        if peer
            .hibernation
            .on_message(&mut peer.core, from, rest, now.moment, &mut worker.effects)
        {
            worker.wake(region, now);
        }
        return Ok(());
    }
    let Some(message) = envelope.message else {
        return Err("incomplete envelope");
    };
    if message.from != from.id || message.to != to.id {
        return Err("the envelope is another one's");
    }
    if !is_member {
        if sender_conf_ver == local_conf_ver
            || !(is_from_leader(&message) || is_vote_request(&message))
        {
            return Err("sender is no member");
        }
        peer.contacts.remember_newer_peer(from);
    }
    if is_from_leader(&message) {
        let version = envelope.epoch.unwrap_or_default().version;
        peer.contacts
            .on_leader_version(&peer.core, version, now.moment, &mut worker.effects);
    }
    step(worker, region, message, Ts(envelope.reads_at), now)
}

/// Returns whether a message has no entries, or only the last few of a leader whose own disk is full.
///
/// Such a leader takes no more writes. But it serves no read until it has committed an entry in its term, and none of a
/// key whose write is in flight.
fn fits_full_disk(worker: &WorkerCore, region: RegionId, message: &RaftMessage) -> bool {
    const BYTES_MAX: usize = 64 << 10;
    let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
    let is_from_full_store = || {
        let peers = &worker.peers.get(&region)?.view().region().peers;
        let sender = peers.iter().find(|peer| peer.id == message.from)?;
        Some(
            worker
                .shared
                .store_state
                .liveness
                .is_disk_full(StoreId(sender.store_id)),
        )
    };
    message.entries.is_empty() || (bytes <= BYTES_MAX && is_from_full_store() == Some(true))
}

/// Steps a validated Raft message, with the sender's replica read timestamp.
fn step(
    worker: &mut WorkerCore,
    region: RegionId,
    message: RaftMessage,
    reads_at: Ts,
    now: Now,
) -> Result<(), DropReason> {
    if worker.disk_space == DiskSpace::Full && !fits_full_disk(worker, region, &message) {
        return Err("there is no room on the disk");
    }
    let peer = worker.peers.get_mut(&region).ok_or("unknown region")?;
    // Late heartbeat responses must not wake a hibernating leader.
    if !(peer.is_leader() && is_heartbeat(&message))
        && hibernate::wake(&mut peer.core, &mut peer.contacts, now.moment)
    {
        worker.awake.insert(region);
    }
    worker.touched.push(region);
    peer.step(message, reads_at, now.moment).map_err(|error| {
        let clearance = &worker.shared.store_state.clearance;
        if matches!(error, StepError::LostLog { .. }) && !planted::is(Planted::OutdatedStoreServes)
        {
            // The other replicas come from the same disk, and may have lost entries too.
            if !clearance.is_outdated() {
                tracing::error!(region = region.0, %error, "the Raft log has lost entries");
            }
            clearance.set_outdated();
        }
        tracing::debug!(region = region.0, %error, "message dropped");
        error.reason()
    })
}

fn conf_ver(epoch: Option<RegionEpoch>) -> u64 {
    epoch.map_or(0, |epoch| epoch.conf_ver)
}

fn removal_notice(region: RegionId, own: Peer, to: Peer, epoch: Option<RegionEpoch>) -> Envelope {
    Envelope {
        region_id: region.0,
        from: Some(own),
        to: Some(to),
        epoch,
        gone: true,
        ..Envelope::default()
    }
}
