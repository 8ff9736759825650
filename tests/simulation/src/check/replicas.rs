//! Reads the contents of replicas, and checks the consistency reports and region sizes that leaders
//! produce.

use std::ops::ControlFlow;
use yadkv_engine::memory::Memory;
use yadkv_engine::{ColumnFamily, CorruptFile, Direction, Engine};
use yadkv_placement_core::FAMILIES;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_storage_core::raftstore::consistency_check::report::Report;
use yadkv_storage_core::raftstore::peer::Peer;
use yadkv_storage_core::region::layout::{DATA, is_expired};
use yadkv_storage_core::region::records;

/// The tolerated size error in bytes. Each split rounds the sizes of the new regions down.
const ROUNDING_BYTES: u64 = 8;

/// A column family, key and value.
pub type Pair = (u8, Vec<u8>, Vec<u8>);

/// Returns a violation if a consistency check has found a difference.
pub fn check_consistency(report: &Report) -> Option<String> {
    report
        .difference
        .is_some()
        .then(|| format!("a consistency check finds a difference: {report:?}"))
}

/// Returns a violation if a region heartbeat reports less than half of the region's real size.
pub fn check_reported_size(
    store: usize,
    kv: &Memory,
    peer: &Peer,
    report: &RegionHeartbeatRequest,
) -> Option<String> {
    let (region, reported) = (report.region.as_ref()?, report.approximate_kv_size);
    let id = RegionId(region.id);
    let applied = records::load_apply_state(kv, id).ok()??;
    // The worker may not have received the latest apply result yet.
    if reported == 0 || applied != peer.applied() {
        return None;
    }
    // A split or merge since the heartbeat has changed the region's range.
    if region.region_epoch?.version != peer.view().version() {
        return None;
    }
    let pairs = content(kv, peer.view().range())?;
    let there: usize = pairs
        .iter()
        .filter(|(family, _, value)| !is_expired(ColumnFamily(*family), value, applied.clock_ms))
        .map(|(_, key, value)| key.len() + value.len())
        .sum();
    // The leader may have counted more entries since it built the heartbeat.
    let known = peer.known_size().unwrap_or(0).max(reported);
    (known + ROUNDING_BYTES < there as u64 / 2).then(|| {
        format!("store{store} reports that region {id} has {reported} bytes: it has {there}")
    })
}

/// Returns PD's replicated state, which is all in its engine but the mark of an old copy.
pub fn placement_state(kv: &Memory) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for family in 0..FAMILIES.len() as u8 {
        let scanned = scan(kv, ColumnFamily(family), (&[], &[]), &mut pairs);
        scanned.expect("no fault corrupts PD's disks");
    }
    pairs.retain(|(_, key, _)| key[..] != *b"rolled-back");
    pairs
}

/// Returns the data in a range, or `None` if it overlaps a corrupt file. Reading that file would
/// reveal the corruption to the store.
pub fn content(kv: &Memory, range: &KeyRange) -> Option<Vec<Pair>> {
    let inside = |file: &CorruptFile| {
        range.start <= file.last && (range.end.is_empty() || file.first < range.end)
    };
    let mut pairs = Vec::new();
    if kv.all_corrupt_files().iter().any(inside) {
        return None;
    }
    for family in DATA {
        scan(kv, family, (&range.start, &range.end), &mut pairs).ok()?;
    }
    Some(pairs)
}

fn scan(
    kv: &dyn Engine,
    family: ColumnFamily,
    (start, end): (&[u8], &[u8]),
    pairs: &mut Vec<Pair>,
) -> yadkv_engine::Result<()> {
    let mut visit = |key: &[u8], value: &[u8]| {
        pairs.push((family.0, key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    kv.snapshot()
        .scan(family, start, end, Direction::Forward, &mut visit)
}
