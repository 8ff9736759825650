//! Store and region heartbeats.

use super::call::{Call, Reply};
use super::leadership::Office;
use super::write::{Caller, MapChange, Purpose};
use super::{Leadership, Member};
use crate::cluster::Cluster;
use crate::cluster::pending_regions::{Offer, Replacement};
use crate::cluster::region_map::epoch_of;
use crate::schedule::operator::step::{Ask, Reported};
use crate::service::query::stores::unknown_store;
use crate::service::query::{error, header};
use std::collections::BTreeSet;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{NodeState, Peer, Region, StoreState};
use yadkv_proto::pdpb::{
    ChangePeerV2, ErrorType, Merge, RegionHeartbeatRequest, RegionHeartbeatResponse,
    StoreHeartbeatRequest, StoreHeartbeatResponse, TransferLeader,
};
use yadkv_proto::placementpb::ReplaceRegions;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};

/// The limit on queued pushes. Further instructions are sent in heartbeat responses.
const PUSHES_MAX: usize = 1024;

impl Member {
    /// Handles `StoreHeartbeat`.
    pub(super) fn store_heartbeat(
        &mut self,
        request: StoreHeartbeatRequest,
        reply: Reply,
        now: Now,
    ) {
        let stats = request.stats.unwrap_or_default();
        let id = StoreId(stats.store_id);
        let cluster_id = self.cluster_id_on_wire();
        let mut response = StoreHeartbeatResponse {
            header: header(cluster_id),
            cluster_version: release::cluster(env!("CARGO_PKG_VERSION"), self.entries()),
            state: NodeState::Serving as i32,
            ..StoreHeartbeatResponse::default()
        };
        if let Err((kind, message)) = self.check_store(id) {
            response.header = error(cluster_id, kind, message);
        } else if let Some(office) = self.office() {
            office.reports.store(stats, now.moment);
        }
        reply(Ok(PdResponse::StoreHeartbeat(response)));
    }

    /// Returns the log entry version that every store can apply. It is 0 while an older PD member
    /// could become leader and admit older stores.
    fn entries(&self) -> u32 {
        let told = self.all_members_told();
        told.then(|| self.cluster.entries()).flatten().unwrap_or(0)
    }

    fn check_store(&self, id: StoreId) -> Result<(), (ErrorType, String)> {
        match self.cluster.stores().get(&id) {
            None => Err((ErrorType::Unknown, unknown_store(id))),
            Some(store) if store.state() == StoreState::Tombstone => Err((
                ErrorType::StoreTombstone,
                format!("store {} is a tombstone", id.0),
            )),
            Some(_) => Ok(()),
        }
    }

    /// Handles `RegionHeartbeat`.
    pub(super) fn region_heartbeat(
        &mut self,
        heartbeat: RegionHeartbeatRequest,
        reply: Reply,
        deadline: Moment,
        now: Now,
    ) {
        let store = StoreId(heartbeat.leader.map_or(0, |leader| leader.store_id));
        if let Err((kind, message)) = self.check_store(store) {
            return self.refuse_heartbeat(reply, kind, message);
        }
        let Some(region) = &heartbeat.region else {
            return self.refuse_heartbeat(
                reply,
                ErrorType::InvalidValue,
                "the heartbeat has no region".to_owned(),
            );
        };
        if self.is_replacing(region) {
            // The leader reports a change only once, so the heartbeat must not be dropped.
            let call = Call::Pd(PdRequest::RegionHeartbeat(heartbeat), reply);
            return self.park(call, deadline);
        }
        let id = RegionId(region.id);
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let stale = office
            .reports
            .lead(id)
            .is_some_and(|lead| heartbeat.term < lead.term.0);
        if stale {
            return self.refuse_heartbeat(
                reply,
                ErrorType::InvalidValue,
                "the term is stale".to_owned(),
            );
        }
        match office.pending.offer(self.cluster.regions(), region) {
            Offer::Refused(reason) => {
                let epoch = epoch_of(region);
                let message = format!(
                    "region {} at epoch ({}, {}): {reason}",
                    id.0, epoch.conf_ver, epoch.version
                );
                self.refuse_heartbeat(reply, ErrorType::InvalidValue, message);
            }
            Offer::Known | Offer::Waiting => self.region_heartbeat_applied(heartbeat, reply, now),
            Offer::Fits(replacement) => {
                self.queue_replacement(replacement, Some(Caller::Heartbeat(heartbeat, reply)))
            }
        }
    }

    /// Proposes a change to the map. If it overlaps one in flight, it is dropped, and later
    /// heartbeats repeat it.
    pub(super) fn queue_replacement(&mut self, replacement: Replacement, caller: Option<Caller>) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let added = replacement.added.iter().map(|region| RegionId(region.id));
        let regions: BTreeSet<_> = replacement.removed.iter().copied().chain(added).collect();
        if regions
            .iter()
            .any(|region| office.replacing.contains(region))
        {
            return match caller {
                Some(Caller::Heartbeat(_, reply)) => {
                    self.answer_heartbeat(reply, RegionHeartbeatResponse::default());
                }
                Some(Caller::Split(reply)) => self.answer_report(reply, Ok(())),
                None => {}
            };
        }
        office.replacing.extend(&regions);
        let by_hand = regions.iter().filter_map(|id| office.by_hand.remove(id));
        let kept_until_ms = by_hand.max().unwrap_or(0);
        let change = MapChange {
            regions: regions.into_iter().collect(),
            caller,
        };
        let replace = ReplaceRegions {
            removed: replacement.removed.iter().map(|id| id.0).collect(),
            added: replacement.added,
            kept_until_ms,
        };
        office.writing.queue(
            Operation::ReplaceRegions(replace),
            Purpose::Map(Box::new(change)),
        );
    }

    /// Records a heartbeat whose descriptor is in the map or buffered, and responds to it.
    pub(super) fn region_heartbeat_applied(
        &mut self,
        heartbeat: RegionHeartbeatRequest,
        reply: Reply,
        now: Now,
    ) {
        let Some(region) = &heartbeat.region else {
            return;
        };
        let id = RegionId(region.id);
        let is_in_map = self.has_region(id);
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        if !is_in_map {
            // This region comes from a split whose other regions have not all reported.
            office.keep_early(id, heartbeat);
            return self.answer_heartbeat(reply, RegionHeartbeatResponse::default());
        }
        match office.reports.region(&heartbeat, now.moment) {
            Err(reason) => {
                let message = format!("region {}: {reason}", id.0);
                return self.refuse_heartbeat(reply, ErrorType::InvalidValue, message);
            }
            Ok(true) => {
                office.to_note.insert(id);
                self.retry_in_round |= office.awaited.remove(&id).is_some();
            }
            Ok(false) => {}
        }
        office.scheduling.ledger.touch(id);
        if office.operators.of(id).is_none() {
            return self.answer_heartbeat(reply, RegionHeartbeatResponse::default());
        }
        let leader = heartbeat.leader.unwrap_or_default();
        let unfit = office.reports.unfit(region);
        let damaged = office.reports.damaged(region);
        let leaving = self.cluster.leaving_stores();
        let reported = Reported {
            region,
            leader,
            unfit: &unfit,
            damaged: &damaged,
            leaving: &leaving,
            map: self.cluster.regions(),
        };
        let asked = office
            .operators
            .observe(&reported, &mut office.ids, now.moment);
        let response = asked
            .map(|asked| ask(asked, region, leader))
            .unwrap_or_default();
        self.answer_heartbeat(reply, response);
    }

    pub fn pushes(&mut self) -> Vec<(StoreId, RegionHeartbeatResponse)> {
        match &mut self.leadership {
            Leadership::Leader(office) => std::mem::take(&mut office.pushes),
            _ => Vec::new(),
        }
    }

    fn answer_heartbeat(&self, reply: Reply, mut response: RegionHeartbeatResponse) {
        response.header = header(self.cluster_id_on_wire());
        reply(Ok(PdResponse::RegionHeartbeat(response)));
    }

    fn refuse_heartbeat(&self, reply: Reply, kind: ErrorType, message: String) {
        let response = RegionHeartbeatResponse {
            header: error(self.cluster_id_on_wire(), kind, message),
            ..RegionHeartbeatResponse::default()
        };
        reply(Ok(PdResponse::RegionHeartbeat(response)));
    }
}

impl Office {
    pub(super) fn push(&mut self, region: &Region, cluster: &Cluster, now: Moment) {
        let lead = self.reports.lead(RegionId(region.id));
        let Some(lead) = lead.filter(|_| self.pushes.len() < PUSHES_MAX) else {
            return;
        };
        let unfit = self.reports.unfit(region);
        let damaged = self.reports.damaged(region);
        let leaving = cluster.leaving_stores();
        let reported = Reported {
            region,
            leader: lead.peer,
            unfit: &unfit,
            damaged: &damaged,
            leaving: &leaving,
            map: cluster.regions(),
        };
        let leader = lead.peer;
        if let Some(asked) = self.operators.observe(&reported, &mut self.ids, now) {
            let mut response = ask(asked, region, leader);
            response.header = header(cluster.id().unwrap_or_default().0);
            self.pushes.push((StoreId(leader.store_id), response));
        }
    }
}

/// Converts an operator's instruction to a heartbeat response.
fn ask(asked: Ask, region: &Region, leader: Peer) -> RegionHeartbeatResponse {
    let mut response = RegionHeartbeatResponse {
        region_id: region.id,
        region_epoch: region.region_epoch,
        target_peer: Some(leader),
        ..RegionHeartbeatResponse::default()
    };
    match asked {
        Ask::Transfer(to) => {
            response.transfer_leader = Some(TransferLeader {
                peer: Some(to),
                peers: vec![to],
            });
        }
        Ask::Change(changes) => response.change_peer_v2 = Some(ChangePeerV2 { changes }),
        Ask::Merge(target) => {
            let target = Some(*target);
            response.merge = Some(Merge { target });
        }
    }
    response
}
