//! Constructors for region errors, which make a client refresh its route, back off or give up.
//!
//! `message` is always set. A leader hint must be a full peer other than this one, because replicas
//! that hint at each other would make clients spin. See "Region errors" in `proto/README.md`.

use yadkv_proto::codec;
use yadkv_proto::errorpb::{
    DataIsNotReady, DiskFull, EpochNotMatch, Error, KeyNotInRegion, MaxTimestampNotSynced,
    MismatchPeerId, NotLeader, ProposalInMergingMode, RaftEntryTooLarge, ReadIndexNotReady,
    RecoveryInProgress, RegionNotFound, ServerIsBusy, StaleCommand, StoreNotMatch,
    UndeterminedResult,
};
use yadkv_proto::extensionpb::WriteIdExpired;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::ts::Ts;

/// The request names another store.
pub fn store_not_match(request: u64, actual: StoreId) -> Error {
    Error {
        message: format!(
            "request is for store {request}, this is store {}: refresh the store's address",
            actual.0
        ),
        store_not_match: Some(StoreNotMatch {
            request_store_id: request,
            actual_store_id: actual.0,
        }),
        ..Default::default()
    }
}

/// This store has no replica of the region.
pub fn region_not_found(region: u64) -> Error {
    Error {
        message: format!("region {region} is not on this store: refresh the route"),
        region_not_found: Some(RegionNotFound { region_id: region }),
        ..Default::default()
    }
}

/// The region is being merged into its neighbour.
pub fn merging(region: RegionId) -> Error {
    Error {
        message: format!(
            "region {} is being merged with its neighbour: refresh the route and try again",
            region.0
        ),
        proposal_in_merging_mode: Some(ProposalInMergingMode {
            region_id: region.0,
        }),
        ..Default::default()
    }
}

/// The region's fence does not admit the request.
pub fn fenced(region: RegionId) -> Error {
    Error {
        message: format!(
            "region {} is fenced for a restore, import or migration: see `yadkv backup status`",
            region.0
        ),
        recovery_in_progress: Some(RecoveryInProgress {
            region_id: region.0,
        }),
        ..Default::default()
    }
}

/// This store's replica has another peer id.
pub fn mismatch_peer(request: u64, actual: u64) -> Error {
    Error {
        message: format!("request is for peer {request}, this is peer {actual}: refresh the route"),
        mismatch_peer_id: Some(MismatchPeerId {
            request_peer_id: request,
            store_peer_id: actual,
        }),
        ..Default::default()
    }
}

/// This peer is not the leader. Pass `leader` only if it is known for certain.
pub fn not_leader(region: RegionId, leader: Option<Peer>) -> Error {
    let message = match &leader {
        Some(peer) => format!(
            "region {}: the leader is peer {} on store {}",
            region.0, peer.id, peer.store_id
        ),
        None => format!("region {}: no leader is known; retry later", region.0),
    };
    Error {
        message,
        not_leader: Some(NotLeader {
            region_id: region.0,
            leader,
        }),
        ..Default::default()
    }
}

/// The client's epoch differs. `current` holds the current descriptors.
pub fn epoch_not_match(current: Vec<Region>) -> Error {
    Error {
        message: "region epoch does not match: refresh the route".into(),
        epoch_not_match: Some(EpochNotMatch {
            current_regions: current.into_iter().map(codec::shown).collect(),
        }),
        ..Default::default()
    }
}

/// A point key outside the region.
pub fn key_not_in_region(key: &[u8], region: &Region) -> Error {
    Error {
        message: format!(
            "key {key:02x?} is outside region {}: refresh the route",
            region.id
        ),
        key_not_in_region: Some(KeyNotInRegion {
            key: key.to_vec().into(),
            region_id: region.id,
            start_key: codec::shown_border(&region.start_key),
            end_key: codec::shown_border(&region.end_key),
        }),
        ..Default::default()
    }
}

/// Leadership or the region changed before the command was proposed. Clients send it again.
pub fn stale_command() -> Error {
    Error {
        message: "the region's leader changed before the command was proposed: retry".into(),
        stale_command: Some(StaleCommand {}),
        ..Default::default()
    }
}

/// The write may or may not take effect. Most clients read only `stale_command`, and send the write
/// again.
pub fn outcome_unknown() -> Error {
    let message = "leadership changed while the write was in flight: its outcome is unknown";
    Error {
        message: message.into(),
        undetermined_result: Some(UndeterminedResult {
            message: message.into(),
        }),
        ..stale_command()
    }
}

/// The write was not executed, because the store cannot tell whether its id is new.
pub fn write_id_expired(issue_at_ms: u64, is_void: bool) -> Error {
    Error {
        message: "the store no longer knows whether an earlier copy of the write was executed"
            .into(),
        write_id_expired: Some(WriteIdExpired {
            issue_at_ms,
            is_void,
        }),
        ..Default::default()
    }
}

/// The store's lock resolver has not finished within the command's wait. Every client retries this
/// error, whereas the Rust client would hand `server_is_busy` to its caller.
pub fn lock_being_resolved(start_ts: Ts) -> Error {
    Error {
        message: format!("the store is still resolving the locks of transaction {start_ts}: retry"),
        ..stale_command()
    }
}

/// GC may have removed the outcome of a transaction that a client tries to commit. Clients report
/// the result as undetermined.
pub fn txn_status_collected(start_ts: Ts, safe_point: Ts) -> Error {
    let message = format!(
        "the outcome of transaction {start_ts} is unknown because the GC safe point is {safe_point}"
    );
    Error {
        message: message.clone(),
        undetermined_result: Some(UndeterminedResult { message }),
        ..Default::default()
    }
}

/// A queue or budget is full. The client backs off.
pub fn busy(reason: &str) -> Error {
    Error {
        message: format!("{reason}: try again later"),
        server_is_busy: Some(ServerIsBusy {
            reason: reason.into(),
            backoff_ms: 100,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// The caller has gone, or its deadline has passed. This attempt has had no effect.
pub fn too_late() -> Error {
    yadkv_proto::overload::error("the request's time has run out")
}

/// The local data is corrupt. The client backs off until another peer is the leader.
pub fn corrupt(reason: &str) -> Error {
    busy(&format!("{reason}; the replica is being replaced"))
}

/// The write is larger than one entry may be.
pub fn entry_too_large(region: u64, bytes: u64, bytes_max: u64) -> Error {
    Error {
        message: format!(
            "the write has {bytes} bytes, but the Raft entry limit is {bytes_max}; send smaller writes"
        ),
        raft_entry_too_large: Some(RaftEntryTooLarge {
            region_id: region,
            entry_size: bytes,
        }),
        ..Default::default()
    }
}

/// An error that the client must not retry, such as of a response that is too large.
/// `raft_entry_too_large` is the only region error that every client hands to its caller.
pub fn non_retryable(message: String) -> Error {
    Error {
        message,
        raft_entry_too_large: Some(RaftEntryTooLarge::default()),
        ..Default::default()
    }
}

/// A new leader cannot use 1PC or async commit until it has synced `max_ts`.
pub fn max_ts_not_synced(region: RegionId) -> Error {
    Error {
        message: format!(
            "region {}: new leader has not synced max_ts with PD yet; retry",
            region.0
        ),
        max_timestamp_not_synced: Some(MaxTimestampNotSynced {}),
        ..Default::default()
    }
}

/// A follower could not obtain a read index.
pub fn read_index_not_ready(region: RegionId) -> Error {
    Error {
        message: format!("region {}: read index is not ready; retry later", region.0),
        read_index_not_ready: Some(ReadIndexNotReady {
            region_id: region.0,
            reason: "leadership is changing".into(),
        }),
        ..Default::default()
    }
}

/// A follower has not closed the timestamp of a stale read. The client falls back to the leader.
pub fn data_is_not_ready(region: u64, peer: u64, safe_ts: Ts) -> Error {
    Error {
        message: format!("region {region}: this replica is too far behind; read from the leader"),
        data_is_not_ready: Some(DataIsNotReady {
            region_id: region,
            peer_id: peer,
            safe_ts: safe_ts.0,
        }),
        ..Default::default()
    }
}

/// The disk budget of this store is used up.
pub fn disk_full(store: StoreId, reason: &str) -> Error {
    Error {
        message: format!(
            "store {}: {reason}; writes are rejected, reads still work",
            store.0
        ),
        disk_full: Some(DiskFull {
            store_id: vec![store.0],
            reason: reason.into(),
        }),
        ..Default::default()
    }
}

pub fn shutting_down() -> Error {
    Error {
        message: "the store is shutting down: refresh the route".into(),
        ..Default::default()
    }
}
