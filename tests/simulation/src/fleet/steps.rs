//! What the mock regions do: operator steps, splits, merges and elections.

use super::{BYTES_PER_MS, Event, Fleet, REPORT_MS, STEP_MS, header, mix};
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_placement_core::schedule::operator::step::roles_of;
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::pdpb::{ChangePeer, RegionHeartbeatResponse, ReportBatchSplitRequest};

impl Fleet {
    pub(super) fn schedule_step(&mut self, asked: RegionHeartbeatResponse) {
        if asked.region_id != 0 {
            self.steps.push(asked);
            self.after(STEP_MS, Event::Do(self.steps.len() - 1));
        }
    }

    pub(super) fn execute_step(&mut self, asked: &RegionHeartbeatResponse) {
        let id = asked.region_id;
        let successor = asked
            .transfer_leader
            .as_ref()
            .and_then(|transfer| transfer.peer);
        let successor_is_alive =
            successor.is_some_and(|successor| self.is_alive(successor.store_id));
        let Some(row) = self.regions.get_mut(&id) else {
            return;
        };
        // Ignore a step that is stale or was already executed.
        if row.region.region_epoch != asked.region_epoch
            || asked
                .target_peer
                .is_none_or(|peer| peer.id != row.leader.id)
        {
            return;
        }
        if let Some(to) = asked
            .transfer_leader
            .as_ref()
            .and_then(|transfer| transfer.peer)
        {
            let successor = row
                .region
                .peers
                .iter()
                .find(|peer| peer.id == to.id)
                .copied();
            let Some(successor) = successor
                .filter(|successor| successor_is_alive && !row.empty.contains(&successor.id))
            else {
                return;
            };
            (row.leader, row.term) = (successor, row.term + 1);
            self.measure(id, 0);
            self.counted.transfers += 1;
            self.counted.last_ms = self.now_ms;
        }
        if let Some(changes) = &asked.change_peer_v2 {
            self.change(id, &changes.changes);
        }
        if let Some(split) = &asked.split_region {
            self.split(id, &split.keys);
        }
        if let Some(target) = asked.merge.as_ref().and_then(|merge| merge.target.as_ref()) {
            self.merge(id, target);
        }
        self.report(id);
    }

    fn change(&mut self, id: u64, changes: &[ChangePeer]) {
        let Some(row) = self.regions.get_mut(&id) else {
            return;
        };
        let (joint, mut new, mut gone) = (changes.len() > 1, None, None);
        for peer in row.region.peers.iter_mut().filter(|_| changes.is_empty()) {
            match peer.role() {
                PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
                PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
                _ => {}
            }
        }
        for change in changes {
            let Some(wanted) = change.peer else { continue };
            let known = row
                .region
                .peers
                .iter_mut()
                .find(|peer| peer.id == wanted.id);
            match (change.change_type(), known) {
                (ConfChangeType::AddNode, Some(peer)) if joint => {
                    peer.set_role(PeerRole::IncomingVoter)
                }
                (ConfChangeType::AddNode, Some(peer)) => peer.set_role(PeerRole::Voter),
                (ConfChangeType::AddLearnerNode, Some(peer)) => {
                    peer.set_role(PeerRole::DemotingVoter)
                }
                (ConfChangeType::AddLearnerNode, None) => new = Some(wanted),
                (ConfChangeType::RemoveNode, Some(peer)) => gone = Some(*peer),
                _ => {}
            }
        }
        let epoch = row.region.region_epoch.get_or_insert_default();
        epoch.conf_ver += changes.len().max(1) as u64;
        let bytes = row.bytes;
        if let Some(gone) = gone {
            row.region.peers.retain(|peer| peer.id != gone.id);
            row.left.insert(gone.store_id);
            if let Some(store) = self.stores.get_mut(&gone.store_id) {
                store.used -= bytes;
            }
        }
        let Some(mut new) = new else { return };
        new.set_role(PeerRole::Learner);
        row.region.peers.push(new);
        row.empty.insert(new.id);
        self.counted.back += u64::from(row.left.contains(&new.store_id));
        self.counted.copies += 1;
        self.counted.bytes += bytes;
        let is_optional = self.pd.running().iter().any(|operator| {
            operator.region.0 == id
                && (operator.target().is_some() || operator.reason.starts_with("balance load"))
        });
        self.counted.optional_bytes += if is_optional { bytes } else { 0 };
        self.counted.last_ms = self.now_ms;
        let from = row.leader.store_id;
        let mut most = 0;
        for store in [from, new.store_id] {
            if let Some(store) = self.stores.get_mut(&store) {
                store.copies += 1;
                most = most.max(store.copies);
            }
        }
        if let Some(store) = self.stores.get_mut(&new.store_id) {
            store.used += bytes;
        }
        self.after(bytes * most / BYTES_PER_MS, Event::Copied(id, new.id, from));
    }

    pub(super) fn copied(&mut self, id: u64, peer: u64, from: u64) {
        let Some(row) = self.regions.get_mut(&id) else {
            return;
        };
        row.empty.remove(&peer);
        let to = row
            .region
            .peers
            .iter()
            .find(|one| one.id == peer)
            .map(|one| one.store_id);
        for store in to.into_iter().chain([from]) {
            if let Some(store) = self.stores.get_mut(&store) {
                store.copies = store.copies.saturating_sub(1);
            }
        }
        self.report(id);
    }

    pub(super) fn elect(&mut self, id: u64) {
        let lives: BTreeSet<u64> = self
            .stores
            .iter()
            .filter(|(_, store)| store.is_alive)
            .map(|(id, _)| *id)
            .collect();
        let Some(row) = self.regions.get_mut(&id) else {
            return;
        };
        let voters = row
            .region
            .peers
            .iter()
            .filter(|peer| peer.role() != PeerRole::Learner);
        let living: Vec<Peer> = voters
            .clone()
            .filter(|peer| lives.contains(&peer.store_id))
            .copied()
            .collect();
        if lives.contains(&row.leader.store_id) || 2 * living.len() <= voters.count() {
            return;
        }
        (row.leader, row.term) = (living[mix(id) as usize % living.len()], row.term + 1);
        self.measure(id, 0);
        self.report(id);
    }

    /// Splits at the first of `keys`, because PD repeats the others, or without keys in the middle of the load. Only the
    /// numeric keys have data and load.
    fn split(&mut self, id: u64, keys: &[Bytes]) {
        // Time may pass here, so the region is looked up afterwards.
        let first_id = self.ids(32);
        let Some(right) = self.regions.get_mut(&id) else {
            return;
        };
        let start = right.region.start_key.clone();
        let is_numeric = |key: &Bytes| key.first().is_some_and(u8::is_ascii_digit);
        let middle = is_numeric(&start).then(|| Bytes::from([&start[..], b"5"].concat()));
        let is_inside = |key: &Bytes| *key > start && KeyRange::of(&right.region).contains(key);
        let Some(key) = keys.first().cloned().or(middle).filter(is_inside) else {
            return;
        };
        if !right.empty.is_empty() || roles_of(&right.region).is_none() {
            return;
        }
        right.region.region_epoch.get_or_insert_default().version += 1;
        let mut left = right.clone();
        let part = |whole: u64| if is_numeric(&key) { whole / 2 } else { 0 };
        [left.bytes, left.gets, left.puts] = [right.bytes, right.gets, right.puts].map(part);
        right.bytes -= left.bytes;
        right.gets -= left.gets;
        right.puts -= left.puts;
        left.region.id = first_id;
        for (peer, id) in left.region.peers.iter_mut().zip(first_id + 1..) {
            peer.id = id;
            if peer.store_id == left.leader.store_id {
                left.leader = *peer;
            }
        }
        left.region.end_key = key.clone();
        right.region.start_key = key;
        let regions = vec![left.region.clone(), right.region.clone()];
        self.regions.insert(first_id, left);
        let request = ReportBatchSplitRequest {
            header: header(self.cluster_id()),
            regions,
        };
        self.pd.request(request, self.now_ms);
        self.measure(id, 0);
        self.measure(first_id, 0);
        self.report(first_id);
        self.after(REPORT_MS, Event::Report(first_id));
        self.counted.last_ms = self.now_ms;
    }

    fn merge(&mut self, id: u64, expected: &Region) {
        let (Some(source), Some(target)) = (self.regions.get(&id), self.regions.get(&expected.id))
        else {
            return;
        };
        if target.region.region_epoch != expected.region_epoch || !source.empty.is_empty() {
            return;
        }
        if roles_of(&source.region) != roles_of(&target.region) {
            self.violation
                .get_or_insert(format!("region {id} is to merge across different stores"));
            return;
        }
        let (Some(source), Some(target)) =
            (self.regions.remove(&id), self.regions.get_mut(&expected.id))
        else {
            return;
        };
        if source.region.start_key < target.region.start_key {
            target.region.start_key = source.region.start_key;
        } else {
            target.region.end_key = source.region.end_key;
        }
        let version = &mut target.region.region_epoch.get_or_insert_default().version;
        *version = source
            .region
            .region_epoch
            .unwrap_or_default()
            .version
            .max(*version)
            + 1;
        target.bytes += source.bytes;
        target.gets += source.gets;
        target.puts += source.puts;
        self.measure(expected.id, 0);
        self.report(expected.id);
        self.counted.last_ms = self.now_ms;
    }
}
