//! The points at which a checker can look at the servers. By default nothing is checked.

use super::scheduler::Shared;
use yadkv_engine::memory::Memory;
use yadkv_placement_core::Member;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::yadkvpb::LogEntry;
use yadkv_storage_core::raftstore::apply::ApplyBatch;
use yadkv_storage_core::raftstore::peer::Peer;
use yadkv_storage_core::region::registry::RegionRegistry;

pub type Peers<'a, 'peer> = &'a mut dyn Iterator<Item = &'peer Peer>;

/// The checks that keep a state.
#[allow(unused_variables, reason = "the defaults do nothing")]
pub trait Observer {
    /// A store has opened its regions.
    fn opened(&mut self, store: usize, peers: Peers<'_, '_>) {}

    /// A store has taken a step.
    fn after_store(
        &mut self,
        scheduler: &Shared,
        store: usize,
        peers: Peers<'_, '_>,
        regions: &RegionRegistry,
    ) {
    }

    /// A PD member has taken a step.
    fn after_pd(&mut self, scheduler: &Shared, pd: usize, member: &Member, kv: &Memory) {}

    /// A store is about to apply these entries.
    fn applying(
        &mut self,
        scheduler: &Shared,
        store: StoreId,
        region: RegionId,
        entries: &[LogEntry],
    ) {
    }

    /// A store is about to write this batch.
    fn applying_batch(&mut self, scheduler: &Shared, batch: &ApplyBatch, regions: &RegionRegistry) {
    }

    /// Returns whether batches must list their changes even if no client watches the store.
    fn wants_changes(&self) -> bool {
        false
    }

    /// A store ticks, and its replicas may have closed new timestamps.
    fn note_closed(&mut self, regions: &RegionRegistry) {}
}

impl Observer for () {}
