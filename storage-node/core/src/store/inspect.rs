//! Answers status requests for a worker's replicas.

use super::Worker;
use crate::inspect::{INSPECTED_MAX, Inspected, Inspection};
use yadkv_proto::time::Moment;

impl Worker {
    pub(super) fn inspect(&self, inspection: Inspection, now: Moment) {
        let Inspection { from, limit, reply } = inspection;
        let limit = limit.min(INSPECTED_MAX);
        let first = self.peers.partition_point(|region, _| *region < from);
        let living = self.peers[first..].iter().take(limit);
        let living = living.map(|(_, peer)| Inspected::Lives(Box::new(peer.inspect(now))));
        let moving = self.moving.range(from..).take(limit);
        let moving = moving.map(|region| Inspected::Moves(*region));
        let mut all: Vec<_> = living.chain(moving).collect();
        all.sort_by_key(Inspected::region);
        all.truncate(limit);
        reply(all);
    }
}
