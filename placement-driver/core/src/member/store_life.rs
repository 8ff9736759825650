//! Drains and decommissions stores.
//!
//! An admin command sets a store Offline. It gets no new replicas, and the replica checker replaces
//! those it has. Once no region in the map has a peer on it, it permanently becomes a Tombstone;
//! until then the command can be reverted. A drained store is emptied in the same way, but stays
//! until it is recommissioned.

use super::call::Refusal;
use super::order::{OrderReply, StoreOrder};
use super::write::Purpose;
use super::{Leadership, Member};
use crate::cluster::is_drained;
use crate::cluster::reports::Condition;
use crate::schedule::rules::Rules;
use std::collections::BTreeSet;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::placementpb::SetStoreState;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Now;

impl Member {
    /// Validates a store command and proposes the new state.
    pub(super) fn order_store(
        &mut self,
        store: StoreId,
        order: StoreOrder,
        reply: OrderReply,
        now: Now,
    ) {
        match self.examine(store, order, now) {
            Ok(true) => {}
            Ok(false) => return reply(Ok(())),
            Err(reason) => return reply(Err(Refusal::Invalid(reason))),
        }
        tracing::info!(store = store.0, ?order, "store state change requested");
        let state = match order {
            StoreOrder::Keep => StoreState::Up,
            StoreOrder::Drain | StoreOrder::Remove => StoreState::Offline,
        };
        let stays = order == StoreOrder::Drain;
        self.write(set_state(store, state, stays), Purpose::StoreState(reply));
    }

    /// Returns whether the command changes the store's state, or why it is not allowed.
    fn examine(&self, id: StoreId, order: StoreOrder, now: Now) -> Result<bool, String> {
        let Leadership::Leader(office) = &self.leadership else {
            return Err("this member does not lead".into());
        };
        let config = &self.config.schedule;
        let condition = |id: &StoreId| {
            let store = self.cluster.stores().get(id)?;
            Some(office.reports.condition(store, config, now.moment))
        };
        let Some(present) = condition(&id) else {
            return Err(format!("store {} does not exist: list the stores", id.0));
        };
        if present == Condition::Tombstone {
            let advice = "it can rejoin only as a new store, with an empty directory";
            return Err(format!("store {} was removed: {advice}", id.0));
        }
        let wanted = match order {
            StoreOrder::Keep => return Ok(present.leaves()),
            StoreOrder::Drain => Condition::Draining,
            StoreOrder::Remove => Condition::Offline,
        };
        if order == StoreOrder::Drain && !self.all_members_told() {
            return Err(
                "not every PD member is known to support draining: run this release on all of \
                 them, or remove the store"
                    .into(),
            );
        }
        if present == Condition::Up {
            self.check_left(id, condition)?;
        }
        Ok(present != wanted)
    }

    /// Checks that the other live stores satisfy the replica count and every placement rule. An unresponsive store can always be
    /// removed, because its replicas are lost anyway.
    fn check_left(
        &self,
        id: StoreId,
        condition: impl Fn(&StoreId) -> Option<Condition>,
    ) -> Result<(), String> {
        let others = self.cluster.stores().keys().filter(|other| **other != id);
        let up = others.filter(|other| condition(other) == Some(Condition::Up));
        let up: Vec<StoreId> = up.copied().collect();
        let (left, wanted) = (up.len(), self.config.schedule.replicas as usize);
        if left < wanted {
            return Err(format!(
                "{left} stores would be left and every region has {wanted} replicas: add a \
                 store first"
            ));
        }
        let (rules, stores) = (self.cluster.rules().values(), self.cluster.stores());
        for rule in Rules::new(rules, stores, &self.config.schedule).iter() {
            if let Some(reason) = rule.needs(id, &up) {
                return Err(format!(
                    "placement rule {} needs store {}: {reason}. Add a matching store, or \
                     change the rule first",
                    rule.name, id.0
                ));
            }
        }
        Ok(())
    }

    /// Proposes a tombstone for one decommissioned store that no region uses.
    pub(super) fn bury_empty_store(&mut self) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let stores = self.cluster.stores().iter();
        let mut leaving: BTreeSet<StoreId> = stores
            .filter(|(_, store)| store.state() == StoreState::Offline && !is_drained(store))
            .map(|(id, _)| *id)
            .collect();
        // The map is authoritative but may have a million regions, so filter by the projection
        // first.
        leaving.retain(|id| office.scheduling.ledger.account(*id).regions.is_empty());
        if leaving.is_empty() || office.burying || !office.replacing.is_empty() {
            return;
        }
        for peer in self
            .cluster
            .regions()
            .iter()
            .flat_map(|region| &region.peers)
        {
            leaving.remove(&StoreId(peer.store_id));
        }
        if let Some(empty) = leaving.first() {
            office.burying = true;
            let tombstone = set_state(*empty, StoreState::Tombstone, false);
            office.writing.queue(tombstone, Purpose::Burial);
        }
    }
}

fn set_state(store: StoreId, state: StoreState, stays: bool) -> Operation {
    Operation::SetStoreState(SetStoreState {
        store_id: store.0,
        state: state as i32,
        stays,
    })
}
