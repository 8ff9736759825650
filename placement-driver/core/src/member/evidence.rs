//! Compares the leader's state with what the stores have seen of PD, and withholds from an
//! [unconfirmed](crate::replica::confirmation) leader the requests that could repeat a timestamp or an id.
//!
//! A store refreshes its copy of the metadata whenever PD has reserved ids or changed anything that it cannot learn
//! again from heartbeats. A rollback that no store can prove has therefore lost nothing, unless it was within the last
//! second or the stores were rolled back too.

use super::leader::Leader;
use crate::error::RequestError;
use crate::planted::{self, Planted};
use yadkv_proto::api::PdRequest;
use yadkv_proto::extensionpb::Evidence;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;

pub(super) const UNCONFIRMED: RequestError = RequestError::Unavailable(
    "no store has confirmed that this PD is the cluster's, so it issues no timestamps or ids: start the stores. \
     If `yadkv pd --recover` has replaced this PD, stop it and use the new one",
);

pub(super) const ROLLED_BACK: RequestError = RequestError::Unavailable(
    "PD's data directories are older than what the stores have seen, so it serves nothing: start its members with \
     their newest directories, or rebuild it with `yadkv pd --recover`",
);

/// Returns whether a request must wait until the leader is confirmed. A new store gets its id at once.
pub(super) fn needs_confirmation(request: &PdRequest) -> bool {
    match request {
        PdRequest::Tso(_)
        | PdRequest::GetMinTs(_)
        | PdRequest::AskBatchSplit(_)
        | PdRequest::MakeKeyspace(_) => true,
        PdRequest::AllocId(_) => request
            .header()
            .is_none_or(|header| header.evidence.is_none()),
        _ => false,
    }
}

/// Checks what a request says about PD, and lets it confirm the leader.
pub(super) fn examine(leader: &mut Leader<'_>, request: &PdRequest) -> Result<(), RequestError> {
    // Without a lease, another leader may really be ahead of this one.
    if !leader.replica.lease_covers(leader.now.moment) {
        return Ok(());
    }
    if evidence_in(request).is_some_and(|evidence| is_behind(leader, &evidence)) {
        leader.replica.on_rolled_back();
        return Err(ROLLED_BACK);
    }
    if let Some(store) = witness_of(request) {
        let known = leader.replica.cluster().stores().get(&store);
        // A removed store may have been declared lost by a recovery, and know nothing of the PD that has replaced
        // this one.
        if known.is_some_and(|known| known.state() != StoreState::Tombstone) {
            leader.advance_confirmation(Some(store));
            let sequence = evidence_in(request).and_then(|evidence| evidence.sequence);
            if let Some(sequence) = sequence.filter(|sequence| sequence.store_id == store.0) {
                let (_, ctx) = &mut leader.services();
                ctx.reports.record_sequence(ctx.cluster, sequence);
            }
        }
    }
    Ok(())
}

fn evidence_in(request: &PdRequest) -> Option<Evidence> {
    request.header()?.evidence.as_deref().copied()
}

/// Returns whether a store has seen an entry that the leader's log lacks.
fn is_behind(leader: &Leader<'_>, evidence: &Evidence) -> bool {
    let cluster = leader.replica.cluster();
    if evidence.generation != cluster.generation() || planted::is(Planted::PdRollbackUnnoticed) {
        return false;
    }
    let term = leader.state.term.0;
    // The log may have grown again since the rollback, but its entries from the first index on have this term.
    let has_diverged =
        (1..term).contains(&evidence.term) && evidence.index >= leader.state.first_index.0;
    has_diverged
        || evidence.term > term
        || evidence.index > cluster.applied().0.0
        || evidence.id_bound > cluster.id_bound()
        || evidence.keyspaces > cluster.keyspace_count() as u64
}

/// Returns the store that a request comes from, if it may confirm PD.
fn witness_of(request: &PdRequest) -> Option<StoreId> {
    // A stream may deliver old heartbeats for a long time after a pause.
    if matches!(request, PdRequest::RegionHeartbeat(_)) {
        return None;
    }
    let header = request.header()?;
    (!header.evidence.as_ref()?.is_unsure).then_some(StoreId(header.sender_id))
}
