//! Recovery from corrupt SST files in the data engine.
//!
//! 1. A read hits the corruption and returns `ServerIsBusy`.
//! 2. Every second, the server reports the overlapping regions to the workers and PD ([`report`]).
//! 3. Their leaders on this store transfer leadership, and PD replaces the replicas.
//! 4. Once no live replica overlaps the file, including one that is applying a snapshot,
//!    [`discard_files`] removes it.
//!
//! Until then the store accepts a new replica only if it replaces existing ones. A merge can also
//! halt an intact target replica, which has to apply the log of a corrupt source.
//!
//! The store's metadata is not replicated, so corruption in it stops the node. Raft log corruption
//! is detected by the log engine.

use crate::planted::{self, Planted};
use crate::region::layout::{HISTORY, META};
use crate::region::records::{StoreError, load_apply_state, load_regions};
use crate::region::store_state::StoreState;
use std::collections::BTreeSet;
use yadkv_engine::{CorruptFile, Engine, Error};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::recovery::BEFORE_ERASING_A_STORE;
use yadkv_proto::storagepb::{PeerState, RegionRecord};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    pub files: Vec<CorruptFile>,
    /// Regions whose local replica overlaps one of the files.
    pub regions: BTreeSet<RegionId>,
}

/// Finds the corrupt files and the regions that they overlap. An error is fatal for the node.
pub fn find(kv: &dyn Engine) -> Result<Corruption, StoreError> {
    let files = kv.corrupt_files()?;
    if files.is_empty() {
        return Ok(Corruption::default());
    }
    if let Some(file) = files.iter().find(|file| file.family == META) {
        return Err(StoreError::Engine(Error::Corrupt {
            place: file.name.clone(),
            reason: format!("the file holds store metadata. {BEFORE_ERASING_A_STORE}"),
        }));
    }
    let mut regions = BTreeSet::new();
    for record in load_regions(kv)?
        .iter()
        .filter(|record| record.state() != PeerState::Tombstone)
    {
        let id = RegionId(record.region.as_ref().map_or(0, |region| region.id));
        let records = match record.arriving {
            Some(applied) => applied.recording,
            None => load_apply_state(kv, id)?.is_some_and(|state| state.history.recording),
        };
        // The history is sorted by time, so a file may have rows of any region that records.
        if files.iter().any(|file| {
            if file.family == HISTORY {
                records
            } else {
                overlaps(file, record)
            }
        }) {
            regions.insert(id);
        }
    }
    Ok(Corruption { files, regions })
}

/// Returns the replicas that PD must replace: those from [`find`], those that have halted, and those
/// that a recovery has retired.
pub fn report(kv: &dyn Engine, store_state: &StoreState) -> Result<Corruption, StoreError> {
    let mut corruption = find(kv)?;
    let halted = store_state.regions.halted();
    corruption
        .regions
        .extend(halted.iter().map(|view| view.id()));
    corruption.regions.extend(store_state.take_retired());
    Ok(corruption)
}

/// Discards the corrupt files if no replica needs them, and returns those that the engine cannot
/// remove. `kept` is the previous result. Must not run concurrently with snapshot installation.
pub fn discard_files(
    kv: &dyn Engine,
    kept: &[CorruptFile],
) -> Result<Vec<CorruptFile>, StoreError> {
    let Corruption { files, regions } = find(kv)?;
    let mut stay = Vec::new();
    if regions.is_empty() || planted::is(Planted::CorruptFileDiscardedEarly) {
        if files.iter().any(|file| !kept.contains(file)) {
            // Deleting a file is immediately durable, so the tombstones must be durable first.
            kv.sync()?;
        }
        for file in files {
            if !kv.discard_corrupt_file(&file)? {
                stay.push(file);
            }
        }
    }
    Ok(stay)
}

/// Returns the key ranges of all corrupt data files.
pub(crate) fn ranges(kv: &dyn Engine) -> Result<RangeSet, StoreError> {
    Ok(kv
        .corrupt_files()?
        .iter()
        .filter(|file| file.family != HISTORY)
        .map(range_of)
        .collect())
}

fn range_of(file: &CorruptFile) -> KeyRange {
    KeyRange::new(file.first.clone(), [&file.last[..], &[0]].concat())
}

fn overlaps(file: &CorruptFile, record: &RegionRecord) -> bool {
    record
        .region
        .as_ref()
        .is_some_and(|region| KeyRange::of(region).overlaps(&range_of(file)))
}
