//! The interface through which services read the replica, propose commands and park calls.

use super::completion::Completion;
use super::parked::ParkedCalls;
use super::query::QueryContext;
use crate::cluster::Cluster;
use crate::cluster::id_allocator::IdAllocator;
use crate::cluster::reports::Reports;
use crate::config::Config;
use crate::replica::Replica;
use crate::replica::write::ProposalQueue;
use yadkv_proto::placementpb::RaiseIdBound;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Now;

/// The resources that all services share while the leader handles one event.
pub(crate) struct Context<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) cluster: &'a Cluster,
    pub(crate) config: &'a Config,
    pub(crate) reports: &'a mut Reports,
    pub(crate) ids: &'a mut IdAllocator,
    pub(crate) proposals: &'a mut ProposalQueue<Completion>,
    pub(crate) parked: &'a mut ParkedCalls,
    /// The current time, on the cluster clock.
    pub(crate) now: Now,
}

impl Context<'_> {
    /// Returns the cluster id for response headers.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.cluster.id().unwrap_or_default().0
    }

    /// Queues a command for the next round.
    pub(crate) fn propose(&mut self, operation: Operation, completion: Completion) {
        self.proposals.queue(operation, completion);
    }

    /// Proposes a higher id bound, unless one that covers `count` more ids is in flight.
    pub(crate) fn reserve_ids(&mut self, count: u64) {
        if let Some(bound) = self.ids.next_bound(count) {
            self.propose(
                Operation::RaiseIdBound(RaiseIdBound { bound }),
                Completion::IdBound,
            );
        }
    }

    pub(crate) fn query(&self) -> QueryContext<'_> {
        QueryContext {
            metadata_index: self.replica.metadata_index().0,
            cluster: self.cluster,
            reports: self.reports,
            now: self.now.moment,
            wall_ms: self.now.wall_ms,
        }
    }
}
