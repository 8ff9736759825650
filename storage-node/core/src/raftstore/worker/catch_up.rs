//! Keeps the table of the replicas that must still [catch up](crate::region::catch_up) after a start.

use super::uninitialized::has_existed;
use super::worker_core::WorkerCore;
use crate::region::catch_up::Lag;
use crate::region::records::StoreError;
use std::time::Duration;
use yadkv_consensus::is_from_leader;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::PeerRole;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Envelope;

/// A missing replica stops counting once its leader has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(super) fn track(worker: &mut WorkerCore, now: Moment) {
    let table = &worker.shared.store_state.catch_up;
    for (region, before) in table.select(|region| worker.shard.owns(region)) {
        let lag = match (worker.peers.get_mut(&region), before) {
            (Some(peer), _) if peer.node().leader().is_some() => {
                worker.touched.push(region);
                (!peer.catch_up.has_caught_up(&mut peer.core, now)).then_some(Lag::Behind)
            }
            (Some(_), Lag::Leaderless(_)) => Some(before),
            (Some(_), _) => Some(Lag::Leaderless(now)),
            (None, _) if worker.in_transition.contains(&region) => Some(Lag::Behind),
            (None, Lag::Missing(addressed)) if now.since(addressed) < SILENCE_MAX => Some(before),
            (None, _) => None,
        };
        table.update(region, lag);
    }
    table.end_if_done(!worker.peers.is_empty(), now);
}

/// Tracks a voter that this store lacks because it has missed a split.
pub(super) fn note_missing_voter(
    worker: &WorkerCore,
    envelope: &Envelope,
    now: Moment,
) -> Result<(), StoreError> {
    let table = &worker.shared.store_state.catch_up;
    let region = RegionId(envelope.region_id);
    let to = envelope.to.unwrap_or_default();
    if table.is_starting()
        && to.role() != PeerRole::Learner
        && envelope.message.as_ref().is_some_and(is_from_leader)
        && !has_existed(&worker.shared, region, to)?
    {
        table.add(region, Lag::Missing(now));
    }
    Ok(())
}
