//! Connects the checkers to the simulated servers.

use super::invariants::Invariants;
use super::{durability, replicas};
use crate::scheduler::Shared;
use yadkv_engine::memory::Memory;
use yadkv_placement_core::Member;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::yadkvpb::LogEntry;
use yadkv_storage_core::raftstore::apply::ApplyBatch;
use yadkv_storage_core::region::registry::RegionRegistry;
use yadkv_test_cluster::model::observer::{Observer, Peers};
use yadkv_test_cluster::model::probes::Probes;

pub const PROBES: Probes = Probes {
    message: durability::check_message,
    consistency_report: replicas::check_consistency,
    reported_size: replicas::check_reported_size,
};

impl Observer for Invariants {
    fn opened(&mut self, store: usize, peers: Peers<'_, '_>) {
        Invariants::opened(self, store, peers);
    }

    fn after_store(
        &mut self,
        scheduler: &Shared,
        store: usize,
        peers: Peers<'_, '_>,
        regions: &RegionRegistry,
    ) {
        Invariants::after_store(self, scheduler, store, peers, regions);
    }

    fn after_pd(&mut self, scheduler: &Shared, pd: usize, member: &Member, kv: &Memory) {
        Invariants::after_pd(self, scheduler, pd, member, kv);
        // Faults or one lock can stop all commits, while GC goes on.
        let known = &mut self.atomicity.safe_point;
        *known = member.cluster().safe_point().0.max(*known);
    }

    fn applying(
        &mut self,
        scheduler: &Shared,
        store: StoreId,
        region: RegionId,
        entries: &[LogEntry],
    ) {
        Invariants::applying(self, scheduler, store, region, entries);
    }

    fn applying_batch(&mut self, scheduler: &Shared, batch: &ApplyBatch, regions: &RegionRegistry) {
        if let Err(violation) = self.atomicity.applying(&batch.batch) {
            scheduler.lock().violated(violation);
        }
        if let Some(model) = &self.changes
            && let Err(violation) = model.lock().applying(batch, regions)
        {
            scheduler.lock().violated(violation);
        }
    }

    fn wants_changes(&self) -> bool {
        self.changes.is_some()
    }

    fn note_closed(&mut self, regions: &RegionRegistry) {
        if let Some(model) = &self.changes {
            model.lock().note_closed(regions);
        }
    }
}
