//! Stores that are emptied: to leave for good, or to stay.
//!
//! *Place*: [`super::order`] brings what people want; [`super::leadership`] looks regularly for stores that are empty.
//!
//! *Life of a store that leaves*: ordered → Offline: no new replicas, the replica checker makes good for those it has →
//! no region of the map has a peer on it → Tombstone, for good. Until then it may be kept after all. One that is drained
//! goes the same way, and is kept empty until somebody wants it back.
//!
//! *Invariants*: a store becomes a tombstone only when the map needs nothing of it.
//!
//! *Limits*: one burial is under way at a time.
//!
//! *Next stop*: [`crate::schedule::replica_checker`].

use super::call::Refusal;
use super::order::{OrderReply, StoreOrder};
use super::write::Purpose;
use super::{Leadership, Member};
use crate::cluster::is_drained;
use crate::reports::Condition;
use crate::schedule::rules::Rules;
use std::collections::BTreeSet;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::placementpb::SetStoreState;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Now;

impl Member {
    /// Examines what is wanted of a store and begins it; only a leader in office comes here.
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
        tracing::info!(store = store.0, ?order, "store state ordered");
        let state = match order {
            StoreOrder::Keep => StoreState::Up,
            StoreOrder::Drain | StoreOrder::Remove => StoreState::Offline,
        };
        let stays = order == StoreOrder::Drain;
        self.write(set_state(store, state, stays), Purpose::StoreState(reply));
    }

    /// Whether the order changes anything, or why it cannot be followed.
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
            let advice = "it comes back only as a new store, with an empty directory";
            return Err(format!("store {} was removed: {advice}", id.0));
        }
        let wanted = match order {
            StoreOrder::Keep => return Ok(present.leaves()),
            StoreOrder::Drain => Condition::Draining,
            StoreOrder::Remove => Condition::Offline,
        };
        if order == StoreOrder::Drain && !self.all_members_told() {
            return Err(
                "a placement driver has not told yet that it knows drained stores: start this release on all of them, \
                 or remove the store"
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
                "{left} stores would be left and every region has {wanted} replicas: add a store first"
            ));
        }
        let (rules, stores) = (self.cluster.rules().values(), self.cluster.stores());
        for rule in Rules::new(rules, stores, &self.config.schedule).iter() {
            if let Some(reason) = rule.needs(id, &up) {
                return Err(format!(
                    "placement rule {} needs store {}: {reason}. Add a matching store, or change the rule first",
                    rule.name, id.0
                ));
            }
        }
        Ok(())
    }

    /// Makes a tombstone of a store that leaves and that no region needs any more.
    pub(super) fn bury_empty_store(&mut self) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let stores = self.cluster.stores().iter();
        let mut leaving: BTreeSet<StoreId> = stores
            .filter(|(_, store)| store.state() == StoreState::Offline && !is_drained(store))
            .map(|(id, _)| *id)
            .collect();
        // The map has the last word, but may have a million regions.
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
