//! Answers status requests for a worker's replicas.

use super::worker_core::WorkerCore;
use crate::raftstore::inspect::{INSPECTED_MAX, Inspected, Inspection};
use yadkv_proto::time::Moment;

pub(super) fn inspect(worker: &WorkerCore, inspection: Inspection, now: Moment) {
    let Inspection { from, limit, reply } = inspection;
    let limit = limit.min(INSPECTED_MAX);
    let first = worker.peers.partition_point(|region, _| *region < from);
    let active = worker.peers[first..].iter().take(limit);
    let active = active.map(|(_, peer)| Inspected::Active(Box::new(peer.inspect(now))));
    let in_transition = worker.in_transition.range(from..).take(limit);
    let in_transition = in_transition.map(|region| Inspected::InTransition(*region));
    let mut all: Vec<_> = active.chain(in_transition).collect();
    all.sort_by_key(Inspected::region);
    all.truncate(limit);
    reply(all);
}
