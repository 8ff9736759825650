//! Keeps the table of the replicas that must still [catch up](crate::region::catch_up) after a start.

use super::Worker;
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

impl Worker {
    pub(super) fn track_catch_up(&mut self, now: Moment) {
        let table = &self.shared.store_state.catch_up;
        for (region, before) in table.select(|region| self.shard.owns(region)) {
            let lag = match (self.peers.get_mut(&region), before) {
                (Some(peer), _) if peer.node().leader().is_some() => {
                    self.touched.push(region);
                    (!peer.catch_up.has_caught_up(&mut peer.core, now)).then_some(Lag::Behind)
                }
                (Some(_), Lag::Leaderless(_)) => Some(before),
                (Some(_), _) => Some(Lag::Leaderless(now)),
                (None, _) if self.in_transition.contains(&region) => Some(Lag::Behind),
                (None, Lag::Missing(addressed)) if now.since(addressed) < SILENCE_MAX => {
                    Some(before)
                }
                (None, _) => None,
            };
            table.update(region, lag);
        }
        table.end_if_done(!self.peers.is_empty(), now);
    }

    /// Tracks a voter that this store lacks because it has missed a split.
    pub(super) fn note_missing_voter(
        &self,
        envelope: &Envelope,
        now: Moment,
    ) -> Result<(), StoreError> {
        let table = &self.shared.store_state.catch_up;
        let region = RegionId(envelope.region_id);
        let to = envelope.to.unwrap_or_default();
        if table.is_starting()
            && to.role() != PeerRole::Learner
            && envelope.message.as_ref().is_some_and(is_from_leader)
            && !self.has_existed(region, to)?
        {
            table.add(region, Lag::Missing(now));
        }
        Ok(())
    }
}
