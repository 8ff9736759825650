//! Drains stores and returns them to service, like `ctl store drain` and `keep`. PD rejects a drain
//! that would leave too few stores.

use crate::fault::Action;
use crate::world::World;
use yadkv_placement_core::{AdminCommand, StoreCommand};
use yadkv_proto::id::StoreId;
use yadkv_storage_core::region::records;

impl World {
    /// Drains a store, and usually returns it to service soon afterwards.
    pub(super) fn inject_drain(&mut self) {
        let store = self.below(self.stores.len() as u64) as usize;
        self.at_once(Action::Drain(store, true));
        if self.chance(600) {
            let back = self.millis(500, 8000);
            self.later(back, Action::Drain(store, false));
        }
    }

    /// Asks PD to drain a store or, if `away` is false, to keep it.
    pub(super) fn drain(&mut self, store: usize, away: bool) {
        let record = records::store_record(&self.stores[store].kv);
        let (Ok(Some(record)), Some(leader)) = (record, self.pd_leader()) else {
            return;
        };
        let order = if away {
            StoreCommand::Drain
        } else {
            StoreCommand::Recommission
        };
        let order = AdminCommand::Store(StoreId(record.store_id), order);
        self.pds[leader].order(&self.scheduler, order);
    }
}
