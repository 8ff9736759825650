//! Manual operators: admin commands that change a region's replicas or leader, or merge it.
//!
//! A manual operator pre-empts a scheduler's, and a region has at most one. An invalid command is
//! rejected with advice and has no effect.

use super::call::{Call, Refusal};
use super::{Leadership, Member};
use crate::bootstrap::fixed_borders;
use crate::cluster::borders_of;
use crate::schedule::checker::merge;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::learner;
use crate::schedule::operator::step::{Step, move_peer};
use crate::schedule::{RegionView, View};
use std::ops::Range;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::time::{Moment, Now};

/// The callback that learns whether an admin command was accepted.
pub type OrderReply = Box<dyn FnOnce(Result<(), Refusal>) + Send>;

/// An admin command for a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOrder {
    /// Moves its replicas away and removes it permanently.
    Remove,
    /// Moves its replicas away and keeps it empty.
    Drain,
    /// Cancels a removal or drain.
    Keep,
}

/// An admin command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Adds a voter on a store.
    AddPeer(RegionId, StoreId),
    RemovePeer(RegionId, StoreId),
    /// Moves a replica from the first store to the second.
    MovePeer(RegionId, StoreId, StoreId),
    TransferLeader(RegionId, StoreId),
    /// Merges the first region into the second, its neighbour.
    Merge(RegionId, RegionId),
    /// Cancels the region's operator.
    Cancel(RegionId),
    Store(StoreId, StoreOrder),
    /// Replaces a PD member with a learner. If none is named and the member has an empty directory,
    /// admits that directory.
    ReplaceMember(PeerId, Option<PeerId>),
    /// Promotes a PD learner to voter.
    AddMember(PeerId),
    RemoveMember(PeerId),
    /// Transfers PD leadership to a member.
    LeadMember(PeerId),
}

impl Order {
    fn region(self) -> Option<RegionId> {
        Some(match self {
            Self::AddPeer(region, _)
            | Self::RemovePeer(region, _)
            | Self::MovePeer(region, ..)
            | Self::TransferLeader(region, _)
            | Self::Merge(region, _)
            | Self::Cancel(region) => region,
            Self::Store(..)
            | Self::ReplaceMember(..)
            | Self::AddMember(_)
            | Self::RemoveMember(_)
            | Self::LeadMember(_) => return None,
        })
    }

    /// Returns the store on which the command creates a replica.
    fn makes(self) -> Option<StoreId> {
        match self {
            Self::AddPeer(_, store) | Self::MovePeer(_, _, store) => Some(store),
            _ => None,
        }
    }
}

impl Member {
    /// Validates a command for region `id` and starts its operator.
    pub(super) fn order(&mut self, order: Order, reply: OrderReply, deadline: Moment, now: Now) {
        let Some(id) = order.region() else {
            match order {
                Order::Store(store, order) => self.order_store(store, order, reply, now),
                Order::ReplaceMember(old, new) => {
                    self.order_succession((old, new), reply, deadline, now);
                }
                Order::AddMember(member) => self.order_vote(member, reply, now),
                Order::RemoveMember(member) => self.order_removal(member, reply, deadline, now),
                Order::LeadMember(member) => self.order_lead(member, reply, deadline, now),
                _ => {}
            }
            return;
        };
        let steps = match self.steps(order, id, now) {
            Ok(steps) => steps,
            Err(reason) => return reply(Err(Refusal::Invalid(reason))),
        };
        let Some(region) = self.cluster.regions().by_id(id).cloned() else {
            return reply(Err(Refusal::Invalid(unknown(id))));
        };
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let Some(mut steps) = steps else {
            office.operators.cancel(id);
            return reply(Ok(()));
        };
        let new = steps.iter().filter(|step| step.is_first_of_new()).count() as u64;
        if new > 0 {
            let Some(ids) = office.ids.take(new) else {
                office.raise_ids(new);
                return self.park(Call::Order(order, reply), deadline);
            };
            name(&mut steps, ids);
        }
        let mut operator = Operator::new(id, &region, steps, "requested manually".into());
        operator.by_hand = true;
        let size = office.reports.lead(id).and_then(|lead| lead.known_bytes);
        operator.bytes = size.unwrap_or(0);
        if !office.operators.add(operator, now.moment) {
            let reason = format!(
                "region {} or its merge partner already has an operator: cancel it first",
                id.0
            );
            return reply(Err(Refusal::Invalid(reason)));
        }
        office.push(&region, &self.cluster, now.moment);
        reply(Ok(()));
    }

    /// Translates a command into steps, in which new peers have id 0. Returns `None` to cancel.
    fn steps(&self, order: Order, id: RegionId, now: Now) -> Result<Option<Vec<Step>>, String> {
        let Leadership::Leader(office) = &self.leadership else {
            return Err("this member does not lead".into());
        };
        if matches!(order, Order::Cancel(_)) {
            let running = office.operators.of(id);
            let none = || format!("region {} has no operator", id.0);
            return running.map(|_| None).ok_or_else(none);
        }
        let config = &self.config.schedule;
        if self.cluster.regions().by_id(id).is_none() {
            return Err(unknown(id));
        }
        let stores = office.stores(&self.cluster, config, now.moment);
        let view = View::new(office.known(&self.cluster, &stores, config));
        let region = &reported(&view, id)?;
        if let Some(store) = order.makes() {
            view.may_take(region, store)?;
        }
        let steps = match order {
            Order::AddPeer(_, store) => {
                let new = new_peer(store);
                vec![Step::AddLearner(new), Step::Promote(new)]
            }
            Order::RemovePeer(_, store) => {
                let peer = region.peer_on(store)?;
                let voters = region.region.peers.iter();
                let voters = voters.filter(|peer| peer.role() == PeerRole::Voter).count();
                if voters == 1 && peer.role() == PeerRole::Voter {
                    return Err(format!("region {} would lose its last voter", id.0));
                }
                vec![Step::Remove(peer)]
            }
            Order::MovePeer(_, from, to) => move_peer(&region.region, region.peer_on(from)?, to),
            Order::Merge(_, target) => self.merge(&view, region, target)?,
            Order::TransferLeader(_, store) => {
                let to = region.peer_on(store)?;
                if region.leader == store {
                    return Err(format!(
                        "the peer on store {} is already the leader",
                        store.0
                    ));
                }
                if to.role() != PeerRole::Voter {
                    return Err(format!("the peer on store {} is not a voter", store.0));
                }
                if region.unfit.contains(&PeerId(to.id)) {
                    return Err(format!(
                        "the peer on store {} is lagging, down or corrupt",
                        store.0
                    ));
                }
                if let Some(rule) = view.led_elsewhere(region, store) {
                    return Err(format!(
                        "rule {} prefers another leader for region {}: change the rule first",
                        rule.name, id.0
                    ));
                }
                let from = region.leader;
                vec![Step::TransferLeader { from, to }]
            }
            // The other commands do not concern a region.
            _ => Vec::new(),
        };
        Ok(Some(steps))
    }

    /// Validates a manual merge and returns its steps.
    fn merge(
        &self,
        view: &View<'_>,
        source: &RegionView,
        target: RegionId,
    ) -> Result<Vec<Step>, String> {
        if self.cluster.regions().by_id(target).is_none() {
            return Err(unknown(target));
        }
        let into = reported(view, target)?;
        let id = source.region.id;
        let borders = [&source.region, &into.region].map(|region| {
            let region: &Region = region;
            (region.start_key.clone(), region.end_key.clone())
        });
        let [(start, end), (into_start, into_end)] = borders;
        let border = match () {
            () if !end.is_empty() && end == into_start => end,
            () if !start.is_empty() && start == into_end => start,
            () => return Err(format!("regions {id} and {} are not adjacent", target.0)),
        };
        let mut keyspaces = self.cluster.keyspaces();
        let is_theirs = keyspaces.any(|keyspace| borders_of(keyspace).contains(&border));
        if is_theirs || fixed_borders().contains(&border) {
            return Err(format!(
                "regions {id} and {} cannot be merged across a keyspace boundary",
                target.0
            ));
        }
        if let Some(rule) = view.known.stores.rules.at(&border) {
            return Err(format!(
                "rule {} begins or ends between regions {id} and {}: remove it first",
                rule.name, target.0
            ));
        }
        merge::steps(view, source, &into)
    }
}

fn reported(view: &View<'_>, id: RegionId) -> Result<RegionView, String> {
    let region = view.region(id);
    region.ok_or_else(|| format!("region {} has not reported yet: try again", id.0))
}

/// Assigns ids to new peers. The steps of each peer must be consecutive.
pub(super) fn name(steps: &mut [Step], mut ids: Range<u64>) {
    let mut id = 0;
    for step in steps {
        if step.is_first_of_new() {
            id = ids.next().unwrap_or_default();
        }
        step.name(0, id);
    }
}

fn unknown(id: RegionId) -> String {
    format!("region {} does not exist: list the regions", id.0)
}

fn new_peer(store: StoreId) -> Peer {
    learner(0, store)
}
