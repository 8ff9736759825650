//! Applies a split. If a crash loses the batch, [`super::replay`] restores it.
//!
//! This writes the descriptor and initial apply state of each new region. The worker then writes
//! its Raft state and starts its peer.
//!
//! ```text
//! before   region 2, version 7   [a ........................ z)
//! after    region 9, version 9   [a ... f)                        new ids on the left
//!          region 10, version 9          [f ... p)
//!          region 2, version 9                   [p ......... z)  the parent keeps the right
//! ```
//!
//! The results tile the old range, and their version grows by the number of new regions ("Epochs"
//! in `proto/README.md`). They inherit the region clock, so that no value expires early or
//! reappears. A child whose local replica was already destroyed is not re-created.

use super::error::{ApplyError, Rejection};
use super::replica::{Change, Replica, SplitResult};
use super::staged::Staged;
use crate::region::layout::{self, FORMAT, META};
use crate::region::records::ApplyState;
use bytes::Bytes;
use prost::Message;
use yadkv_consensus::{FIRST_INDEX, FIRST_TERM};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::storagepb::RegionRecord;
use yadkv_proto::yadkvpb::{Split, SplitPart};

/// Applies a split and returns the resulting regions in key order.
pub(super) fn apply(
    staged: &mut Staged,
    replica: &mut Replica,
    split: &Split,
) -> Result<Result<Vec<Region>, Rejection>, ApplyError> {
    let epoch = replica.region.region_epoch.unwrap_or_default();
    // PD has allocated the new peer ids for the members at the time of the request.
    if epoch.conf_ver != split.conf_ver {
        return Ok(Err(Rejection::EpochChanged(replica.region.clone())));
    }
    if let Err(reason) = validate(&replica.region, &split.parts) {
        return Ok(Err(Rejection::Invalid(reason.into())));
    }
    let epoch = RegionEpoch {
        conf_ver: epoch.conf_ver,
        version: epoch.version + split.parts.len() as u64,
    };
    let (parts, region) = split_descriptor(&replica.region, &split.parts, epoch);
    assert!(
        parts[0].start_key == replica.region.start_key
            && parts[parts.len() - 1].end_key == region.start_key,
        "the new regions tile the old range"
    );
    // Only a GC pass learns where the garbage is. Each region gets a share, which rounds up so that GC visits them
    // all. With the whole estimate in each, every merge would double it.
    replica.applied.garbage = replica.applied.garbage.div_ceil(parts.len() as u64 + 1);
    let mut created = Vec::new();
    for part in &parts {
        let id = RegionId(part.id);
        // Starting again over a tombstone would revive a peer that has forgotten its votes.
        if staged.get(META, &layout::region_key(id))?.is_some() {
            continue;
        }
        let own = part
            .peers
            .iter()
            .find(|peer| peer.store_id == replica.peer.store_id);
        let record = RegionRecord {
            format: FORMAT,
            region: Some(part.clone()),
            peer: own.copied(),
            merged: replica.merged.clone(),
            marks: replica.marks.within(&KeyRange::of(part)).0,
            ..RegionRecord::default()
        };
        staged.put_meta(layout::region_key(id), record.encode_to_vec().into());
        let first = ApplyState {
            region: id,
            index: FIRST_INDEX,
            term: FIRST_TERM,
            ..replica.applied
        };
        staged.put_meta(layout::applied_key(id), first.record());
        created.push(id);
    }
    replica.region = region.clone();
    replica.marks = replica.marks.within(&replica.range());
    staged.put_meta(layout::region_key(RegionId(region.id)), replica.record());
    let done = SplitResult {
        index: replica.applied.index.next(),
        region,
        children: parts,
        created,
    };
    let regions = done.regions();
    replica.changes.push(Change::Split(done));
    Ok(Ok(regions))
}

/// Repeats the leader's validation of the split keys and ids.
fn validate(region: &Region, parts: &[SplitPart]) -> Result<(), &'static str> {
    let mut start = &region.start_key;
    for part in parts {
        if part.end_key <= *start {
            return Err("the split keys are not ascending");
        }
        if part.region_id == 0 || part.peer_ids.len() != region.peers.len() {
            return Err("the ids do not match the region's peers");
        }
        start = &part.end_key;
    }
    if parts.is_empty() {
        Err("there is no split key")
    } else if !region.end_key.is_empty() && *start >= region.end_key {
        Err("a split key is outside the region")
    } else {
        Ok(())
    }
}

// ANCHOR: cut
fn split_descriptor(
    region: &Region,
    parts: &[SplitPart],
    epoch: RegionEpoch,
) -> (Vec<Region>, Region) {
    let mut start_key = region.start_key.clone();
    let mut children = Vec::with_capacity(parts.len());
    for part in parts {
        let peers = region.peers.iter().zip(&part.peer_ids);
        // Copy the key. A slice would pin its whole network buffer for the lifetime of the region.
        let end_key = Bytes::copy_from_slice(&part.end_key);
        children.push(Region {
            id: part.region_id,
            start_key: std::mem::replace(&mut start_key, end_key.clone()),
            end_key,
            region_epoch: Some(epoch),
            peers: peers.map(|(peer, id)| Peer { id: *id, ..*peer }).collect(),
            ..Default::default()
        });
    }
    let parent = Region {
        start_key,
        region_epoch: Some(epoch),
        ..region.clone()
    };
    (children, parent)
}
// ANCHOR_END: cut

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundaries_do_not_pin_the_network_buffer() {
        let frame = Bytes::from(vec![b'm'; 1000]);
        let part = SplitPart {
            end_key: frame.slice(..1),
            ..Default::default()
        };
        let (parts, parent) = split_descriptor(&Region::default(), &[part], RegionEpoch::default());
        assert!(parts[0].end_key == "m" && parent.start_key == "m");
        assert!(frame.is_unique());
    }
}
