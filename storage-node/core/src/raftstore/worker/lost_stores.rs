//! Keeps the stores and peers that a disaster recovery has given up out of Raft.

use super::Shared;
use super::worker_core::WorkerCore;
use crate::planted::{self, Planted};
use crate::region::clearance::Origin;
use crate::region::records::{self, StoreError};
use std::collections::BTreeSet;
use yadkv_consensus::is_from_leader;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::yadkvpb::Envelope;

/// The results of earlier recoveries. They change only while no worker runs.
pub(super) struct LostStores {
    lost_stores: BTreeSet<u64>,
    retired_peers: BTreeSet<u64>,
}

impl LostStores {
    /// Also publishes what the rest of the store needs from the recovery record.
    pub(super) fn load(shared: &Shared) -> Result<Self, StoreError> {
        let record = records::recovery_record(&*shared.kv)?;
        shared.store_state.clearance.set_origin(Origin {
            boot_id: shared.boot_id,
            ballot: record.ballot,
            lost_stores: record.lost_stores.iter().copied().map(StoreId).collect(),
        });
        let sequences = &shared.store_state.sequences;
        sequences.restore(
            shared.log.sequences()?,
            shared.store,
            shared.boot_id,
            record.sequence_floor,
        );
        Ok(Self {
            lost_stores: record.lost_stores.into_iter().collect(),
            retired_peers: record.retired_peers.into_iter().collect(),
        })
    }

    /// Handles a message from a lost store or to a retired peer, and returns false for any other.
    /// A snapshot needs no such check, because a leader sends one only to a peer that has responded.
    pub(super) fn shuts_out(
        &self,
        worker: &mut WorkerCore,
        envelope: &Envelope,
    ) -> Result<bool, StoreError> {
        let from = envelope.from.unwrap_or_default();
        let to = envelope.to.unwrap_or_default();
        if self.lost_stores.contains(&from.store_id) && !planted::is(Planted::LostStoreAccepted) {
            worker
                .effects
                .send
                .extend((!envelope.declared_lost).then(|| Envelope {
                    from: Some(to),
                    to: Some(from),
                    declared_lost: true,
                    ..Envelope::default()
                }));
            return Ok(true);
        }
        if envelope.declared_lost && to.store_id == worker.shared.store.0 {
            return Err(StoreError::DeclaredLost);
        }
        let region = RegionId(envelope.region_id);
        let is_retired = self.retired_peers.contains(&to.id) && !worker.peers.contains_key(&region);
        if is_retired && envelope.message.as_ref().is_some_and(is_from_leader) {
            worker.shared.store_state.report_retired(region);
        }
        Ok(is_retired)
    }
}
